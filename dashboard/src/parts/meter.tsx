// How much of something is in use, as a bar with its figures.

interface Props {
  used: number;
  limit: number;
  /** The figures in words, such as "3 of 8". */
  text: string;
  /** Whether reaching the limit is a fault, and not just a sign of work. */
  refuses?: boolean;
}

const NEARLY = 0.8;

export function Meter({ used, limit, text, refuses }: Props) {
  const share = limit > 0 ? Math.min(used / limit, 1) : 0;
  const tone = !refuses ? "" : used >= limit ? "wrong" : share >= NEARLY ? "warn" : "";
  return (
    <span class={`meter ${tone}`}>
      <span class="whole">{text}</span>
      <svg viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">
        <rect width={100 * share} height={1} />
      </svg>
    </span>
  );
}

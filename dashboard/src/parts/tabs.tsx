// A row of buttons of which one is chosen, each with a count if that is known.
import { count } from "../format";

interface Props {
  label: string;
  tabs: { value: string; name: string; total?: number }[];
  chosen: string;
  choose: (value: string) => void;
}

export function Tabs({ label, tabs, chosen, choose }: Props) {
  return (
    <div class="buttons tabs" role="group" aria-label={label}>
      {tabs.map(({ value, name, total }) => (
        <button key={value} type="button" class={value === chosen ? "small main" : "small"} aria-pressed={value === chosen} onClick={() => choose(value)}>
          {name}
          {total !== undefined && <b> {count(total)}</b>}
        </button>
      ))}
    </div>
  );
}

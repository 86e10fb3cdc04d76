// The server's time. Ages, and whether a job can be run now, would be wrong by as much as the browser's clock is.

/** The header `Date` has whole seconds, so a smaller difference says nothing. */
const TOLERANCE_MS = 3000;

let offsetMs = 0;

/** Milliseconds since the epoch. */
export const serverNow = (): number => Date.now() + offsetMs;

/** Follow the clock of a response. A slow one does not tell when it was dated, so it may only correct a far greater error. */
export function followClock(response: Response, tookMs: number): void {
  const differenceMs = Date.parse(response.headers.get("Date") ?? "") - Date.now();
  const hasMoved = Math.abs(differenceMs - offsetMs) > TOLERANCE_MS + tookMs;
  if (hasMoved) offsetMs = differenceMs;
}

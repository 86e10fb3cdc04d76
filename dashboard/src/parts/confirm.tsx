// Asking before something cannot be undone, in the browser's own dialog: it keeps the focus, and Escape leaves it.
import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef } from "preact/hooks";

interface Props {
  title: string;
  text: string;
  verb: string;
  /** The other button, where "Cancel" would be ambiguous. */
  keep?: string;
  yes: () => void;
  no: () => void;
}

export function Dialog({ title, close, children }: { title: string; close: () => void; children: ComponentChildren }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-labelledby={id} onClose={close}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

export function Confirm({ title, text, verb, keep = "Cancel", yes, no }: Props) {
  return (
    <Dialog title={title} close={no}>
      <p>{text}</p>
      <div class="buttons">
        <button type="button" autofocus onClick={no}>
          {keep}
        </button>
        <button type="button" class="danger" onClick={yes}>
          {verb}
        </button>
      </div>
    </Dialog>
  );
}

// The JSON tab of the Query page: the response of the instant query API.
import { useMemo } from "preact/hooks";
import { exact, visibleJSON } from "../../../format";
import { Copy } from "../../../parts";

/** maxShown bounds the displayed characters. A range selector can return megabytes, which would freeze the page. */
const maxShown = 200_000;

/** sample matches an indented [time, "value"] pair, which is easier to read on one line. */
const sample = /\[\n +([-\d.]+),\n +("[^"\n]*")\n *\]/g;

export function ResponseJSON({ of }: { of: object }) {
  const text = useMemo(() => visibleJSON(JSON.stringify(of, null, 2).replace(sample, "[$1, $2]")), [of]);
  return (
    <div class="json">
      {text.length > maxShown && (
        <p class="warning">
          Only the first {exact(maxShown)} of {exact(text.length)} characters are shown.
        </p>
      )}
      <Copy text={text} shown={text.slice(0, maxShown)} />
    </div>
  );
}

// The JSON tab of the Query page: the response of the instant query API.
import { useMemo } from "preact/hooks";
import { formatExact, escapeInvisibleJSON } from "../../../format";
import { Copy } from "../../../components";

/** maxShown bounds the displayed characters. A range selector can return megabytes, which would freeze the page. */
const maxShown = 200_000;

/** sample matches an indented [time, "value"] pair, which is easier to read on one line. */
const sample = /\[\n +([-\d.]+),\n +("[^"\n]*")\n *\]/g;

export function ResponseJSON({ response }: { response: object }) {
  const text = useMemo(
    () => escapeInvisibleJSON(JSON.stringify(response, null, 2).replace(sample, "[$1, $2]")),
    [response],
  );
  return (
    <div class="json">
      {text.length > maxShown && (
        <p class="warning">
          Only the first {formatExact(maxShown)} of {formatExact(text.length)} characters are shown.
        </p>
      )}
      <Copy text={text} shown={text.slice(0, maxShown)} />
    </div>
  );
}

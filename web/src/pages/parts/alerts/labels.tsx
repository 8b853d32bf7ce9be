// Rendering of the labels and annotations of rules and alerts.
import type { Labels } from "../../../api";
import { Text } from "../../../components";

/** isWebURL reports whether untrusted text is safe as the target of a link. Other schemes can run scripts. */
export const isWebURL = (text = "") => /^https?:\/\/\S+$/.test(text);

/** LabelChips shows labels as name=value pairs. It omits the pairs that are also in without. */
export function LabelChips({ labels = {}, without = {} }: { labels?: Labels | undefined; without?: Labels }) {
  return (
    <>
      {Object.entries(labels)
        .filter(([l, v]) => without[l] !== v)
        .map(([l, v]) => (
          <span key={l} class="label">
            <Text maxLength={40}>{l}</Text>=<Text maxLength={60}>{v}</Text>
          </span>
        ))}
    </>
  );
}

/** priorityAnnotations are shown before all other annotations, in reverse order of this list. */
const priorityAnnotations = ["description", "summary"];

/** Annotations shows the annotations of a rule or an alert. HTTP and HTTPS URLs become links. */
export function Annotations({ annotations = {} }: { annotations?: Labels | undefined }) {
  return (
    <>
      {Object.entries(annotations)
        .sort(([a], [b]) => priorityAnnotations.indexOf(b) - priorityAnnotations.indexOf(a))
        .map(([name, v]) => (
          <p key={name} class="note">
            <span class="dim">
              <Text maxLength={40}>{name}</Text>
            </span>{" "}
            {isWebURL(v) ? (
              <a href={v} target="_blank" rel="noreferrer">
                <Text>{v}</Text>
              </a>
            ) : (
              <Text>{v}</Text>
            )}
          </p>
        ))}
    </>
  );
}

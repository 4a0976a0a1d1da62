// Deletes a key or a prefix after a preview. Nothing is deleted if a key was written after that preview.

import { ApiError, attempt, call } from "../../core/api.js";
import { encode } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count, counted } from "../../core/format.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { live, state, showWriteFailure } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { button, notice } from "../../ui/widgets.js";
import { keyList, revertPrefix } from "./revert.js";
/** @import { Deleted } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */

/**
 * @param {Bytes} key
 * @param {boolean} isPrefix
 * @param {() => void} onWrite
 */
export function deleteKeys(key, isPrefix, onWrite) {
  const [body, problem] = [h("div", "stack"), h("div")];
  const submit = h("button", { class: "button destructive", disabled: true }, "Delete");
  const target = { key: encode(key), prefix: isPrefix };
  let previewed = 0;

  /** @param {Deleted} preview */
  function render(preview) {
    if (preview.count === 0) return state("folder", "Nothing to delete");
    const subject = isPrefix
      ? [h("strong", null, counted(preview.count, "key")), " with the prefix ", keyText(key)]
      : "this key";
    return [
      h("p", null, "This deletes ", subject, ":"),
      keyList({ count: preview.count, keys: preview.sample }),
      h("p", "muted", "The values can be restored from the history until it is compacted."),
    ];
  }

  async function onSubmit() {
    submit.disabled = true;
    const result = await attempt(call("keys/delete", { ...target, unchanged_since: previewed }));
    onWrite();
    if (result instanceof ApiError) {
      showWriteFailure(problem, result, "Check the new preview before you try again.");
      view.refresh();
    } else if (!result.succeeded) {
      patch(
        problem,
        notice(
          "warning",
          h("strong", null, "Nothing was deleted. "),
          "A key was written after the preview, which is now up to date.",
        ),
      );
      view.refresh();
    } else {
      dialog.close();
      const canUndo = isPrefix && result.count > 0;
      const action = canUndo
        ? button("Undo…", () => revertPrefix(key, result.revision - 1, onWrite), { class: "small" })
        : undefined;
      toast(`Deleted ${counted(result.count, "key")} at revision ${count(result.revision)}.`, { action });
    }
  }

  const footer = [button("Cancel", () => dialog.close(), { autofocus: true }), submit];
  const dialog = openDialog({
    title: isPrefix ? "Delete folder" : "Delete key",
    body: [problem, body],
    footer,
    onSubmit,
  });
  const view = live(body, dialog.signal, {
    load: (options) => call("keys/delete", { ...target, dry_run: true }, options),
    render,
    onLoad(preview) {
      previewed = preview.revision;
      submit.disabled = preview.count === 0;
      submit.textContent = `Delete ${counted(preview.count, "key")}`;
    },
  });
}

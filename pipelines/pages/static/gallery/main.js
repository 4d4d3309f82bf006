// The script of the gallery and of a record's page. It turns clicks and keys into queued actions.

import { gridAddress, readParameter, viewerAddress } from "./address.js";
import { openDialog, startExport } from "./dialogs.js";
import { fillFilters } from "./filters.js";
import { layOutGrid, moveFocus } from "./grid.js";
import { startClip } from "./media.js";
import { correct, go, refreshGrid, render, step } from "./navigation.js";
import { dismissMessage, enqueue } from "./requests.js";
import { showSelection } from "./selection.js";
import { hasTypedText, isDialog, isViewing, viewer } from "./viewer.js";

/** The action of each kind of control, by its selector. */
const ACTIONS = {
  ".tile > a": (link) => go(viewerAddress(link)),
  "a[data-filters], #found .pager a": async (link) => {
    await go(link.href);
    fillFilters();
    scrollTo(0, 0);
  },
  "[data-step]": (button) => step(Number(button.dataset.step)),
  "#close-viewer": () => go(gridAddress()),
  "[data-opens]": (button) => openDialog(button.dataset.opens),
  // The second half of a double click finds its button replaced or hidden.
  "[data-corrects] button[name]": (button) => button.checkVisibility() && correct(button),
  "#export-dataset": (button) => button.checkVisibility() && startExport(button.form),
};

function findAction(element) {
  const selector = Object.keys(ACTIONS).find((one) => element.closest(one));
  const control = selector && element.closest(selector);
  if (!control) return null;
  return () => {
    dismissMessage();
    return ACTIONS[selector](control);
  };
}

document.addEventListener("click", (event) => {
  const action = findAction(event.target);
  const opensTab = event.target.closest("a") && (event.ctrlKey || event.metaKey || event.shiftKey);
  if (!action || opensTab) return;
  event.preventDefault();
  enqueue(action);
});

let typedAhead = null; // The characters after an `e` that waits in the queue. They are text, not shortcuts.

function editText() {
  const text = viewer.querySelector("textarea");
  text?.focus();
  text?.setRangeText(typedAhead, text.value.length, text.value.length, "end");
  typedAhead = null;
}

function pressShortcut(key) {
  if (key === "e") return editText();
  const button = (isViewing() ? viewer : document).querySelector(`[aria-keyshortcuts="${key}" i]`);
  if (!button?.checkVisibility()) return;
  if (button.disabled && button.form) throw new Error("This record cannot be kept.");
  return (findAction(button) ?? (() => button.click()))();
}

/** Handle a key in a record's text, and return whether it was used. */
function handleTextKey({ key, target, shiftKey }) {
  if (key === "Escape") target.value = target.defaultValue;
  else if (key === "Enter" && !shiftKey) viewer.querySelector("#save-text").click();
  else return false;
  viewer.focus({ preventScroll: true });
  return true;
}

/** Handle a key anywhere on the page, and return whether it was used. */
function handleKey(event) {
  const { key, target, repeat } = event;
  const isArrow = key.startsWith("Arrow");
  if (target.matches("textarea")) return handleTextKey(event);
  if (target.matches("[type=radio], [type=range]") ? isArrow : target.matches("select, input:not([type=checkbox])")) return false;
  if (typedAhead !== null && document.body.matches(".working")) {
    if (key.length === 1) typedAhead += key;
    return true;
  }
  typedAhead = key.toLowerCase() === "e" ? "" : null;
  if (key === "?") {
    enqueue(() => openDialog("shortcuts"));
    return true;
  }
  if (isArrow && !isViewing()) return moveFocus(key);
  if (key === " " && target.matches(".tile > a")) {
    target.previousElementSibling?.click();
    return true;
  }
  if (!/^[a-z]$/i.test(key) && !(viewer.open && ["ArrowLeft", "ArrowRight", "Escape"].includes(key))) return false;
  // A key that is held down must not reject records unseen, nor run on after its release.
  if (!repeat || (isArrow && !document.body.matches(".working"))) enqueue(() => pressShortcut(key.toLowerCase()));
  return true;
}

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing || document.querySelector(".sheet[open]")) return;
  if (handleKey(event)) event.preventDefault();
});

// A phone's Back gesture closes the dialog without a key.
viewer.addEventListener("close", () => enqueue(() => !viewer.open && readParameter("open") && go(gridAddress())));

addEventListener("popstate", () => {
  document.querySelector(".sheet[open]")?.close();
  dismissMessage();
  fillFilters();
  enqueue(render);
});

// After Back from another page, the browser shows its stored copy, which may lack the latest corrections.
addEventListener("pageshow", ({ persisted }) => {
  if (!persisted && performance.getEntriesByType("navigation")[0].type !== "back_forward") return;
  fillFilters();
  if (isDialog) enqueue(refreshGrid);
  enqueue(render);
});

addEventListener("beforeunload", (event) => hasTypedText() && event.preventDefault());

if (isDialog) {
  layOutGrid();
  showSelection();
  enqueue(render);
} else {
  startClip();
}

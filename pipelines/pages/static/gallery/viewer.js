// Show one record: in a dialog over the gallery, or on the record's own page.

import { changeAddress, readParameter } from "./address.js";
import { findLink, listLinks } from "./grid.js";
import { startClip } from "./media.js";
import { requestHtml } from "./requests.js";

export const viewer = document.querySelector("#viewer");
export const isDialog = viewer.matches("dialog");
export const isViewing = () => !isDialog || viewer.open;
const listTexts = () => [...viewer.querySelectorAll("textarea")];
const isTyped = (text) => text.value !== text.defaultValue.replace(/\r\n?/g, "\n");
export const hasTypedText = () => listTexts().some(isTyped);

/** Load the record that the address names. `leave` saves what was typed meanwhile into another record. */
export async function loadViewer(leave) {
  const [source, drop] = (isDialog ? ["open", "open_drop"] : ["source", "drop"]).map(readParameter);
  const path = isDialog ? `/viewer/${document.querySelector("#gallery").dataset.stage}` : location.pathname.replace("record", "viewer");
  const html = await requestHtml(changeAddress({ source, drop, model: readParameter("model") }, path));
  const isSame = source === (viewer.dataset.source ?? source);
  if (!isSame) await leave?.();
  const [texts, focused] = [isSame ? listTexts() : [], document.activeElement];
  const sections = [...viewer.querySelectorAll("details[id]")];
  viewer.innerHTML = html;
  viewer.dataset.source = source;
  for (const { id, open } of sections) document.getElementById(id)?.toggleAttribute("open", open);
  if (isDialog) {
    showPosition(findLink(source));
    if (!viewer.open) viewer.showModal();
  }
  // With the focus on a long document, the up and down arrows scroll it.
  (viewer.querySelector(".segments") ?? viewer).focus({ preventScroll: true });
  listTexts().forEach((text, at) => texts[at] && continueTyping(text, texts[at], texts[at] === focused));
  startClip();
}

/** Carry the unsaved text and the cursor over from the field that a reload of the record has replaced. */
function continueTyping(text, old, hadFocus) {
  if (isTyped(old)) text.value = old.value;
  if (!hadFocus) return;
  text.focus({ preventScroll: true });
  text.setSelectionRange(old.selectionStart, old.selectionEnd);
}

function showPosition(link) {
  if (!link) return; // A shared address may name a record that is not on its page any more.
  const { start, total } = document.querySelector(".grid").dataset;
  const position = Number(start) + listLinks().indexOf(link) + 1;
  const similarity = link.querySelector(".similarity")?.textContent;
  const place = [position, Number(total)].map((number) => number.toLocaleString("en")).join(" of ");
  viewer.querySelector("#position").value = similarity ? `similarity ${similarity} · ${place}` : place;
  viewer.querySelector("[data-step='-1']").disabled = position === 1;
  viewer.querySelector("[data-step='1']").disabled = position === Number(total);
}

export function closeViewer() {
  if (!viewer.firstChild) return;
  viewer.close();
  viewer.replaceChildren();
  findLink(viewer.dataset.source)?.focus();
}

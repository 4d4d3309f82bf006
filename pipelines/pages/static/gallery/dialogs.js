// Fill the dialogs that replace text and export a dataset. Both follow the filters and the selection.

import { changeAddress, filterQuery } from "./address.js";
import { announce, request, requestHtml } from "./requests.js";
import { addSelection, countSelected } from "./selection.js";

const [TYPING_PAUSE_MS, POLL_MS] = [250, 1500];
const replacing = document.querySelector("#replacing");
const exporting = document.querySelector("#exporting");

let typing, polling;
let watches = ""; // It is set once the open dialog has seen an export run, whose outcome it then reports.

function previewReplacement() {
  const [form, preview] = ["form", "#replace-preview"].map((one) => replacing.querySelector(one));
  replacing.querySelector("#replace-scope").textContent = countSelected() ? `in the ${countSelected()} selected` : "in all records that match the filters";
  preview.replaceChildren(); // This removes the button too, so only a previewed change can be made.
  clearTimeout(typing);
  const own = (typing = setTimeout(async () => {
    if (!form.elements.find.value) return;
    const content = await requestHtml(form.dataset.preview + filterQuery(), addSelection(new URLSearchParams(new FormData(form)))).then(
      (innerHTML) => ({ innerHTML }),
      (error) => ({ textContent: error.message }),
    );
    if (own === typing) Object.assign(preview, content);
  }, TYPING_PAUSE_MS));
}

const exportAddress = () => changeAddress({ stage: document.querySelector("#gallery").dataset.stage, watches }, exporting.dataset.url + filterQuery());

async function loadExport() {
  clearTimeout(polling);
  if (!exporting?.open) return;
  exporting.querySelector("#export-form").innerHTML = await requestHtml(exportAddress()).catch((error) => {
    announce(error.message, true);
    return "";
  });
  if (exporting.querySelector("[data-exports]")) watches = "true";
  if (exporting.querySelector("[data-waits]")) polling = setTimeout(loadExport, POLL_MS);
  const choice = exporting.querySelector("[value=selection]");
  if (!choice || !countSelected()) return;
  choice.checked = true;
  choice.parentElement.hidden = false;
  choice.nextElementSibling.textContent = `The ${countSelected()} selected, if they are kept`;
}

export async function startExport(form) {
  await request(exportAddress(), addSelection(new URLSearchParams(new FormData(form))));
  watches = "true";
  await loadExport();
}

export async function openDialog(id) {
  watches = "";
  exporting?.querySelector("#export-form").replaceChildren();
  document.getElementById(id).showModal();
  if (replacing?.open) previewReplacement();
  await loadExport();
}

replacing?.addEventListener("input", previewReplacement);

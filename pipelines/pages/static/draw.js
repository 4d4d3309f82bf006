// Ask /v1/images for an image from one or two models, and show it after every scale.

import { NO_SERVER, clearError, showError } from "./errors.js";
import { ImageHistory } from "./image_history.js";

const $ = (selector, within = document) => within.querySelector(selector);
const form = $("#order");
const { placeholder } = form.prompt;
const imageHistory = new ImageHistory({ reuse, edit });
let inputs = [];
let current;

function picture(file, alt) {
  return Object.assign(new Image(), { src: URL.createObjectURL(file), alt });
}

function edit(files) {
  inputs = files;
  $("#inputs").hidden = !files.length;
  $("#inputs span").replaceChildren(...files.map((file) => picture(file, "Image to edit")));
  $("#go").textContent = files.length ? "Edit" : "Generate";
  form.prompt.placeholder = files.length ? "Change the background to black." : placeholder;
  form.prompt.value = $("#files").value = "";
  form.prompt.focus();
}

/** Return the name of an option's model. A stage's own name would mean another model after the next training. */
function getExactName(option) {
  return option.dataset.exact ?? option.value;
}

/** Fill the form with the prompt, settings and input images of an entry of the history. */
function reuse(entry) {
  edit(entry.inputs);
  for (const name of ["prompt", "seed", "guidance", "temperature", "size"]) form[name].value = entry.options[name] ?? "";
  form.think.checked = "think" in entry.options;
  form.versus.value = "";
  const option = [...form.model.options].find((one) => getExactName(one) === entry.model.name);
  clearError();
  if (option) option.selected = true;
  else showError(form.model, `The model ${entry.model.title} is no longer available. Choose another one.`);
}

function ask(options, files, signal) {
  if (!files.length) {
    const headers = { "Content-Type": "application/json" };
    return fetch("/v1/images/generations", { method: "POST", headers, body: JSON.stringify(options), signal });
  }
  const body = new FormData();
  for (const [name, value] of Object.entries(options)) body.append(name, value);
  for (const file of files) body.append("image[]", file);
  return fetch("/v1/images/edits", { method: "POST", body, signal });
}

async function* events(response) {
  if (!response.ok) {
    const text = await response.text();
    throw new Error(text.startsWith("{") ? JSON.parse(text).error.message : text);
  }
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read; !(read = await reader.read()).done; ) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop();
    for (const line of lines.filter((line) => line.startsWith("data: {"))) {
      const event = JSON.parse(line.slice("data: ".length));
      if (event.error) throw new Error(event.error.message);
      yield event;
    }
  }
}

function png(base64, name) {
  const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  return new File([bytes], `${name}.png`, { type: "image/png" });
}

function warn(place, { warnings, reconstruction }) {
  place.hidden = !warnings.length;
  $("p", place).textContent = warnings.map((line) => `${line[0].toUpperCase()}${line.slice(1)}.`).join(" ");
  $("figure", place).hidden = !reconstruction;
  if (reconstruction) $("img", place).src = URL.createObjectURL(png(reconstruction, "reconstruction"));
}

/** Show the image after one more scale, and return the image with its description. */
function show(drawing, event, prompt, model) {
  const file = png(event.b64_json, `${prompt.slice(0, 60)}-${event.seed}`);
  const scale = picture(file, `After scale ${$(".scales", drawing).children.length + 1}`);
  const unknown = event.unknown_words.length && `Words that are not in the model's training data: ${event.unknown_words.join(", ")}.`;
  const adjusted = event.adjustments.map((line) => `${line}.`);
  const about = [`${model}, seed ${event.seed}, ${event.size}.`, ...adjusted, unknown, event.revised_prompt];
  $(".scales", drawing).append(scale);
  warn($(".warnings", drawing), event);
  $("h2", drawing).textContent = prompt;
  $(".about", drawing).textContent = about.filter(Boolean).join(" ");
  Object.assign($(".result", drawing), { src: scale.src, alt: prompt });
  if (event.type.endsWith(".completed")) {
    $(".fields", drawing).hidden = false;
    $("button", drawing).addEventListener("click", () => edit([file]));
    Object.assign($("a", drawing), { href: scale.src, download: file.name });
  }
  return { image: file, about: $(".about", drawing).textContent };
}

form.addEventListener("submit", async (submission) => {
  submission.preventDefault();
  current?.abort();
  current = new AbortController();
  const { signal } = current;
  const given = [...new FormData(form)].filter(([name, value]) => value !== "" && name !== "model" && name !== "versus");
  // The seed is chosen here, so that both models get the same one.
  const seed = Math.floor(Math.random() * 2 ** 31);
  const options = { seed, ...Object.fromEntries(given) };
  const files = inputs;
  const models = [form.model, form.versus].filter(({ value }) => value).map((select) => select.selectedOptions[0]);
  const row = Object.assign(document.createElement("div"), { className: models[1] ? "side-by-side" : "" });
  let drawing;
  clearError();
  $("#state").textContent = "Generating… The first image takes longer, because the model has to load.";
  try {
    for (const option of models) {
      const model = { name: getExactName(option), title: option.text };
      const request = { ...options, model: model.name, stream: true, partial_images: 64 };
      drawing = $("#drawing").content.firstElementChild.cloneNode(true);
      for await (const event of events(await ask(request, files, signal))) {
        if (!row.isConnected) {
          // An earlier image leaves the top of the page only if the history has it.
          for (const earlier of document.querySelectorAll(".drawing.stored")) earlier.remove();
          for (const emptied of document.querySelectorAll("#drawings > :empty")) emptied.remove();
          $("#drawings").prepend(row);
        }
        if (!drawing.isConnected) row.append(drawing);
        const shown = show(drawing, event, options.prompt, model.title);
        if (event.type.endsWith(".completed")) {
          const entry = { ...shown, inputs: files, options, model, created: Date.now() };
          drawing.classList.toggle("stored", await imageHistory.add(entry));
        }
      }
    }
    $("#state").textContent = "Finished.";
  } catch (error) {
    drawing.remove();
    if (error.name === "AbortError") return;
    $("#state").textContent = "";
    showError($("#go"), error instanceof TypeError ? NO_SERVER : error.message);
  }
});

imageHistory.refresh();
$("#files").addEventListener("change", ({ target }) => edit([...target.files]));
$("#anew").addEventListener("click", () => edit([]));

for (const example of document.querySelectorAll("#examples button")) {
  example.addEventListener("click", () => {
    form.prompt.value = example.value;
    form.requestSubmit($("#go"));
  });
}

// Ask /v1/images for an image from one or two models, and show it after every scale.

import { NO_SERVER, clearError, showError } from "./errors.js";

const $ = (selector, within = document) => within.querySelector(selector);
const form = $("#order");
const { placeholder } = form.prompt;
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

function ask(options, signal) {
  if (!inputs.length) {
    const headers = { "Content-Type": "application/json" };
    return fetch("/v1/images/generations", { method: "POST", headers, body: JSON.stringify(options), signal });
  }
  const body = new FormData();
  for (const [name, value] of Object.entries(options)) body.append(name, value);
  for (const file of inputs) body.append("image[]", file);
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
}

form.addEventListener("submit", async (submission) => {
  submission.preventDefault();
  current?.abort();
  current = new AbortController();
  const { signal } = current;
  const given = [...new FormData(form)].filter(([name, value]) => value !== "" && name !== "versus");
  // The seed is chosen here, so that both models get the same one.
  const seed = Math.floor(Math.random() * 2 ** 31);
  const options = { seed, ...Object.fromEntries(given), stream: true, partial_images: 64 };
  const models = [form.model, form.versus].filter(({ value }) => value).map((select) => select.selectedOptions[0]);
  const row = Object.assign(document.createElement("div"), { className: models[1] ? "side-by-side" : "" });
  let drawing;
  clearError();
  $("#state").textContent = "Generating… The first image takes longer, because the model has to load.";
  try {
    for (const { value, text } of models) {
      drawing = $("#drawing").content.firstElementChild.cloneNode(true);
      for await (const event of events(await ask({ ...options, model: value }, signal))) {
        if (!row.isConnected) $("#drawings").prepend(row);
        if (!drawing.isConnected) row.append(drawing);
        show(drawing, event, options.prompt, text);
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

$("#files").addEventListener("change", ({ target }) => edit([...target.files]));
$("#anew").addEventListener("click", () => edit([]));

for (const example of document.querySelectorAll("#examples button")) {
  example.addEventListener("click", () => {
    form.prompt.value = example.value;
    form.requestSubmit($("#go"));
  });
}

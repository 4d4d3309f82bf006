// Ask /v1/images for an image from one or two models, and show it after every scale. Or ask them for a text.

import { NO_SERVER, clearError, showError } from "./errors.js";
import { ImageHistory } from "./image_history.js";

const $ = (selector, within = document) => within.querySelector(selector);
const form = $("#order");
const { placeholder } = form.prompt;
const imageHistory = new ImageHistory({ reuse, edit: editResult });
let inputs = [];
let usedPrompt; // The prompt of the last request, or the prompt that `reuse` has filled in.
const running = new Map(); // The unfinished requests, each with its AbortController.

/** The server's refusal of a request, or its report of a failure. */
class ServerError extends Error {}

function picture(file, alt) {
  return Object.assign(new Image(), { src: URL.createObjectURL(file), alt });
}

function edit(files) {
  inputs = files;
  $("#inputs").hidden = !files.length;
  $("#inputs span").replaceChildren(...files.map((file) => picture(file, "Image to edit")));
  $("#go").textContent = files.length ? "Edit" : "Generate";
  form.prompt.placeholder = files.length ? "Change the background to black." : placeholder;
  $("#files").value = "";
  form.prompt.focus();
}

/** Start to edit a generated image. A prompt that was used already makes way for the instruction. */
function editResult(files) {
  if (form.prompt.value === usedPrompt) form.prompt.value = "";
  edit(files);
}

/** Return the name of an option's model. A stage's own name would mean another model after the next training. */
function getExactName(option) {
  return option.dataset.exact ?? option.value;
}

/** Fill the form with the prompt, settings and input images of an entry of the history. */
function reuse(entry) {
  edit(entry.inputs);
  for (const name of ["prompt", "seed", "guidance", "temperature", "size"]) form[name].value = entry.options[name] ?? "";
  usedPrompt = form.prompt.value;
  form.think.checked = "think" in entry.options;
  form.versus.value = "";
  const option = [...form.model.options].find((one) => getExactName(one) === entry.model.name);
  clearError();
  if (option) option.selected = true;
  else showError(form.model, `The model ${entry.model.title} is no longer available. Choose another one.`);
}

/** Send a request. If the server knows its key, the response is that of the earlier request. */
function ask({ key, inputs: files, model, options: given }, signal) {
  const options = { ...given, model: model.name, stream: true, partial_images: 64 };
  const headers = { "Idempotency-Key": key };
  if (!files.length) {
    headers["Content-Type"] = "application/json";
    return fetch("/v1/images/generations", { method: "POST", headers, body: JSON.stringify(options), signal });
  }
  const body = new FormData();
  for (const [name, value] of Object.entries(options)) body.append(name, value);
  for (const file of files) body.append("image[]", file);
  return fetch("/v1/images/edits", { method: "POST", headers, body, signal });
}

async function requireSuccess(response) {
  if (response.ok) return;
  const text = await response.text();
  throw new ServerError(text.startsWith("{") ? JSON.parse(text).error.message : text);
}

async function* events(response) {
  await requireSuccess(response);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read; !(read = await reader.read()).done; ) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop();
    for (const line of lines.filter((line) => line.startsWith("data: {"))) {
      const event = JSON.parse(line.slice("data: ".length));
      if (event.error) throw new ServerError(event.error.message);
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
    $("button", drawing).addEventListener("click", () => editResult([file]));
    Object.assign($("a", drawing), { href: scale.src, download: file.name });
  }
  return { image: file, about: $(".about", drawing).textContent };
}

/** Forget a request in the browser and in the server, which stops working on it. */
function endRequest({ key }) {
  imageHistory.removeRequest(key);
  fetch("/v1/images", { method: "DELETE", headers: { "Idempotency-Key": key } }).catch(() => {});
}

/** Show a response's images in a row of the page, and add the finished image to the history. */
async function receive(request, response, row) {
  const { key, isStored, inputs, options, model } = request;
  const drawing = $("#drawing").content.firstElementChild.cloneNode(true);
  try {
    for await (const event of events(await response)) {
      if (!row.isConnected) {
        // An earlier image leaves the top of the page only if the history has it.
        for (const earlier of document.querySelectorAll(".drawing.stored")) earlier.remove();
        for (const emptied of document.querySelectorAll("#drawings > :empty")) emptied.remove();
        $("#drawings").prepend(row);
      }
      if (!drawing.isConnected) row.append(drawing);
      const shown = show(drawing, event, options.prompt, model.title);
      if (event.type.endsWith(".completed")) {
        const entry = { ...shown, inputs, options, model, created: request.created };
        drawing.classList.toggle("stored", await imageHistory.add(entry, isStored && key));
      }
    }
  } catch (error) {
    drawing.remove();
    throw error;
  }
}

/** Send requests, or ask again for their responses, and show the images side by side. */
async function generate(requests, state) {
  const row = Object.assign(document.createElement("div"), { className: requests[1] ? "side-by-side" : "" });
  for (const request of requests) running.set(request, new AbortController());
  // All are sent at once, so that the server finishes them even if the user leaves.
  const responses = requests.map((request) => ask(request, running.get(request).signal));
  for (const response of responses) response.catch(() => {}); // `receive` reports the error.
  let problem;
  $("#cancel").hidden = false;
  clearError();
  $("#state").textContent = state;
  for (const [position, request] of requests.entries()) {
    try {
      await receive(request, responses[position], row);
      endRequest(request);
    } catch (error) {
      problem = error;
      // If only the connection has ended, the request stays, and the next visit asks again.
      if (error instanceof ServerError) endRequest(request);
    }
    running.delete(request);
  }
  $("#cancel").hidden = !running.size;
  if (!running.size) $("#state").textContent = problem ? "" : "Finished.";
  if (problem && problem.name !== "AbortError") showError($("#go"), problem instanceof TypeError ? NO_SERVER : problem.message);
}

function readDataUrl(file) {
  return new Promise((resolve) => Object.assign(new FileReader(), { onload: ({ target }) => resolve(target.result) }).readAsDataURL(file));
}

/** Show each model's text answer to a prompt and the input images. By default, it is the likeliest text. */
async function answer(models, { prompt, seed, temperature = 0 }) {
  const files = inputs;
  const images = (await Promise.all(files.map(readDataUrl))).map((url) => ({ type: "image_url", image_url: { url } }));
  const messages = [{ role: "user", content: [...images, { type: "text", text: prompt }] }];
  const row = Object.assign(document.createElement("div"), { className: models[1] ? "side-by-side" : "" });
  clearError();
  $("#state").textContent = "Writing… The first answer takes longer, because the model has to load.";
  try {
    for (const option of models) {
      const body = JSON.stringify({ model: getExactName(option), messages, seed, temperature });
      const response = await fetch("/v1/chat/completions", { method: "POST", headers: { "Content-Type": "application/json" }, body });
      await requireSuccess(response);
      const { choices, adjustments, warnings } = await response.json();
      const panel = $("#text-answer").content.firstElementChild.cloneNode(true);
      $("h2", panel).textContent = prompt;
      $(".scales", panel).append(...files.map((file) => picture(file, "Your image")));
      $(".text", panel).textContent = choices[0].message.content || "(no text)";
      $(".about", panel).textContent = [`${option.text}, seed ${seed}`, ...adjustments, ...warnings].map((line) => `${line}.`).join(" ");
      row.append(panel);
      $("#drawings").prepend(row);
    }
    $("#state").textContent = "Finished.";
  } catch (problem) {
    $("#state").textContent = "";
    showError($("#answer"), problem instanceof TypeError ? NO_SERVER : problem.message);
  }
}

form.addEventListener("submit", async (submission) => {
  submission.preventDefault();
  usedPrompt = form.prompt.value;
  const given = [...new FormData(form)].filter(([name, value]) => value !== "" && name !== "model" && name !== "versus");
  // The seed is chosen here, so that both models get the same one, and so does a request that is repeated.
  const options = { seed: Math.floor(Math.random() * 2 ** 31), ...Object.fromEntries(given) };
  const models = [form.model, form.versus].filter(({ value }) => value).map((select) => select.selectedOptions[0]);
  if (submission.submitter?.id === "answer") return answer(models, options);
  const state = "Generating… The first image takes longer, because the model has to load. You can leave this page meanwhile.";
  const requests = models.map((option, position) => ({
    key: crypto.getRandomValues(new Uint32Array(4)).join("-"),
    inputs,
    options,
    model: { name: getExactName(option), title: option.text },
    created: Date.now() + position,
  }));
  $("#state").textContent = state;
  for (const request of requests) request.isStored = await imageHistory.addRequest({ ...request, isStored: true });
  generate(requests, state);
});

// The second click of a double click must not generate another image.
for (const id of ["#go", "#answer"]) $(id).addEventListener("click", (click) => click.detail > 1 && click.preventDefault());

$("#cancel").addEventListener("click", ({ detail: clicks }) => {
  if (clicks > 1) return; // This button appears where the first click was.
  for (const [request, controller] of running) {
    controller.abort();
    endRequest(request);
  }
});

// This event also follows Back, after which a page comes from the browser's cache without its connections.
addEventListener("pageshow", async () => {
  const stored = await imageHistory.listRequests();
  const requests = stored.filter(({ key }) => ![...running.keys()].some((one) => one.key === key));
  if (requests.length) generate(requests, "Fetching the images that you started earlier…");
});
imageHistory.refresh();
$("#files").addEventListener("change", ({ target }) => edit([...target.files]));
$("#anew").addEventListener("click", () => edit([]));

for (const example of document.querySelectorAll("#examples button")) {
  example.addEventListener("click", ({ detail: clicks }) => {
    if (clicks > 1) return;
    form.prompt.value = example.value;
    form.requestSubmit($("#go"));
  });
}

// Run the viewer's clip player, and its divider between the images before and after an edit.

import { request } from "./requests.js";

const PAUSE_MS = 200; // A clip is not encoded for somebody who only passes it.

let clipUrl;

export async function startClip() {
  URL.revokeObjectURL(clipUrl);
  const video = document.querySelector("video[data-clip]");
  if (!video) return;
  const media = video.closest(".media");
  const showFrames = (why) => {
    media.dataset.layout = "frames";
    media.querySelector("#clip-problem").textContent = `${why} These are its frames.`;
  };
  for (const mark of media.querySelectorAll("[data-fraction]")) mark.style.left = `${100 * mark.dataset.fraction}%`;
  video.poster = media.querySelector("img").src;
  video.autoplay = !matchMedia("(prefers-reduced-motion)").matches;
  video.onerror = () => showFrames("This browser cannot play the clip.");
  video.ontimeupdate = () => media.style.setProperty("--played", `${(100 * video.currentTime) / video.duration}%`);
  await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  try {
    // A browser can seek in a blob, although the server answers no range requests.
    const clip = video.isConnected && (await (await request(video.dataset.clip)).blob());
    if (video.isConnected) video.src = clipUrl = URL.createObjectURL(clip);
  } catch (error) {
    showFrames(error.message);
  }
}

function moveDivider(percent) {
  const divider = document.querySelector("#divider");
  divider.value = percent;
  divider.parentElement.style.setProperty("--divider", `${percent}%`);
}

document.addEventListener("input", ({ target }) => target.id === "divider" && moveDivider(target.value));

document.addEventListener("click", ({ target }) => {
  if (target.id === "divider") target.blur(); // After a drag, the arrow keys lead to the next record again.
  if (target.closest("#flip")) moveDivider(document.querySelector("#divider").value === "100" ? 0 : 100);
  const frame = target.closest("[data-seconds]");
  if (!frame) return;
  const video = document.querySelector("video");
  video.pause();
  video.currentTime = frame.dataset.seconds;
});

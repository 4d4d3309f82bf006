"""Find the signs by which a model's remark or a program's error message differs from a description.

A sign is a meaning, such as an apology, that many words in several languages express. No sign decides alone:
the checks combine them, so a wording that is not listed here is still recognised by its parts.
"""

from __future__ import annotations

import re
from collections import defaultdict
from enum import Enum, auto


class Sign(Enum):
    """A meaning that a sentence has if one of the words or phrases in `_PHRASES` occurs in it."""

    WRITER = auto()
    READER = auto()
    APOLOGY = auto()
    INABILITY = auto()
    TASK = auto()
    """The sentence is about the job of answering, and not about what an image shows."""
    IMAGE = auto()
    NEGATION = auto()
    DELIVERY = auto()
    OFFER = auto()
    ASSISTANT = auto()
    FAILURE = auto()
    SYSTEM = auto()
    DISPLAY = auto()
    """The sentence names something that can show a message, such as a screen."""


_PHRASES = {
    Sign.WRITER: (
        "i, i'm, i'd, i'll, i've, me, ich, mir, mich, j'ai, m'avez, je ne, je suis, je peux, je vois, "
        "je vais, puedo, veo, tengo, lo siento, posso, consigo, vejo, riesco, vedo, mi dispiace, ik, mogę, "
        "nemohu, я, мне, меня, могу, вижу, 我, 私, 申し訳, できません, 저는, 제가, 죄송, يمكنني, أستطيع, "
        "मैं, मुझे, tôi, saya"
    ),
    Sign.READER: (
        "you, you'd, you're, you've, you'll, your, please, bitte, dir, vous, votre, veuillez, por favor, "
        "usted, podrías, você, per favore, вы, вам, пожалуйста, 你, 您, 请, 請, ください, 주세요"
    ),
    Sign.APOLOGY: (
        "sorry, apologize, apologise, apologies, unfortunately, afraid, regret, leider, tut mir leid, "
        "entschuldigung, désolé, désolée, malheureusement, lo siento, lamento, disculpa, desculpe, "
        "sinto muito, infelizmente, mi dispiace, spiacente, purtroppo, helaas, przepraszam, niestety, "
        "omlouvám, üzgünüm, maaf, xin lỗi, извините, простите, к сожалению, 抱歉, 对不起, 對不起, 申し訳, "
        "すみません, 죄송, 미안, عذر, آسف, क्षमा, खेद"
    ),
    Sign.INABILITY: (
        "outside what i, beyond what i, outside my, beyond my, "
        "can't, cannot, cant, can not, couldn't, could not, unable, not able, won't, will not, "
        "not going to, decline, refuse, not comfortable, feel comfortable, rather not, prefer not, "
        "not allowed, not permitted, not possible, have the ability, have the capability, no way to, "
        "have to pass, shouldn't, not something i, violates, violate, violating, goes against, against my, "
        "blocked, flagged, kann ich, ich kann, nicht möglich, ne peux, ne suis pas en mesure, impossible, "
        "no puedo, no es posible, não posso, não consigo, non posso, non riesco, ik kan, kan ik, nie mogę, "
        "nemohu, edemem, olamam, tidak dapat, tidak bisa, không thể, не могу, 无法, 無法, 不能, できません, "
        "かねます, 수 없, لا يمكنني, لا أستطيع, नहीं कर"
    ),
    Sign.TASK: (
        "describe, describing, description, descriptions, caption, captions, captioning, assist, "
        "assistance, help, request, identify, identifying, identification, provide, comply, fulfill, "
        "fulfil, analyze, analyse, analysis, generate, process, interpret, content, policy, policies, "
        "guidelines, response, prompt, task, conversation, details, beschreiben, beschreibung, helfen, "
        "anfrage, identifizieren, décrire, aider, demande, identifier, describir, descripción, ayudar, "
        "ayudarte, solicitud, identificar, descrever, descrição, ajudar, pedido, descrivere, descrizione, "
        "aiutarti, richiesta, beschrijven, helpen, pomóc, opisać, pomoci, popsat, yardımcı, membantu, giúp, "
        "описать, описание, помочь, запрос, 描述, 帮助, 协助, 请求, 识别, 提供, 处理, 説明, 手伝, "
        "リクエスト, 対応, 설명, 도와, 요청, مساعد, وصف, मदद, वर्णन"
    ),
    Sign.IMAGE: (
        "image, images, picture, pictures, photo, photos, photograph, attachment, attachments, file, "
        "visual, bild, bilder, foto, d'image, l'image, imagen, imágenes, imagem, immagine, l'immagine, "
        "afbeelding, obraz, obrázek, изображение, изображения, картинку, 图片, 图像, 圖片, 照片, 画像, "
        "写真, 이미지, 사진, صورة"
    ),
    Sign.NEGATION: (
        "no, not, nothing, don't, didn't, doesn't, isn't, wasn't, haven't, hasn't, can't, cannot, unable, "
        "never, forgot, forgotten, missing, failed, without, once you, kein, keine, nicht, pas, aucune, "
        "ninguna, não, nenhuma, non, nessuna, geen, nie, не, нет, 没有, 沒有, 未, 看不到, 无法, ません, "
        "ないよう, 않, 없"
    ),
    Sign.DELIVERY: (
        "without seeing, "
        "upload, uploaded, uploading, reupload, attach, attaching, been attached, was attached, "
        "image attached, photo attached, file attached, provided, receive, received, come through, "
        "came through, go through, load, resend, send, sent, share, shared, supplied, include, included, "
        "your message, our conversation, this chat, hochladen, hochgeladen, angehängt, erhalten, senden, "
        "jointe, joindre, envoyer, télécharger, reçu, adjunta, adjuntar, adjuntado, subir, enviar, anexada, "
        "enviada, allegata, caricare, загрузите, прикрепили, прикреплено, 上传, 上傳, 发送, 收到, 添付, "
        "アップロード, 첨부, 업로드"
    ),
    Sign.OFFER: (
        "tell me if, if you want, thanks for sharing, thank you for sharing, lass mich wissen, sag mir, "
        "let me know, feel free, would you like, do you want me, want me to, shall i, should i, "
        "hope this helps, hope that helps, hope this description, i hope this, anything else, if you need, "
        "if you'd like, if you would like, if you have any, happy to help, glad to help, happy to describe, "
        "hesitate to, just ask, how can i help, how can i assist, lass es mich wissen, "
        "lassen sie mich wissen, ich hoffe das, möchten sie, n'hésitez pas, j'espère que cela, avísame, "
        "házmelo saber, espero que, no dudes, fammi sapere, дайте знать, надеюсь это, 请告诉我, 希望这, "
        "希望对, 如果你需要, 如果您需要, 如需, 随时, お知らせください, お気軽に, 알려주세요"
    ),
    Sign.ASSISTANT: (
        "as an ai, i'm an ai, i am an ai, as a language model, as a large language model, "
        "ai language model, text based, text only model, the user wants, the user is asking, the user asks, "
        "the user asked, the user has, my training data, my guidelines, content policy, content policies, "
        "usage policy, usage policies, safety guidelines, safety policy, content filter, safety filter, "
        "safety system, als ki, en tant qu'ia, como ia, como modelo de lenguaje, 作为一个ai, 作为ai, "
        "人工智能助手, 语言模型, aiとして"
    ),
    Sign.FAILURE: (
        "maximum context, "
        "error, errors, errno, failed, failure, exception, traceback, timeout, timed out, exceeded, "
        "exceeds, exhausted, denied, unavailable, invalid, incorrect, unauthorized, forbidden, refused, "
        "not found, does not exist, no such, out of memory, too many, too large, bad gateway, bad request, "
        "overloaded, insufficient, expired, unsupported, unexpected, aborted, reset by, went wrong, "
        "limit reached, too low, could not, unable to, cannot, segmentation fault, fehler, erreur, erro, "
        "errore, ошибка, 错误, 失败, 超时, エラー, 오류"
    ),
    Sign.SYSTEM: (
        "api, request, requests, server, service, quota, token, tokens, key, connection, connect, cuda, "
        "gpu, model, http, https, url, rate limit, retry, retries, try again, status, code, file, "
        "directory, json, gateway, upstream, endpoint, resource, deadline, billing, credit, authentication, "
        "permission, access, payload, context length, occurred, internal, processing, generating, caption, "
        "image, decode, parse, inference, most recent call, core dumped, anfrage, serveur, servidor, "
        "запрос, 请求, 服务, 重试, サーバー, リクエスト"
    ),
    Sign.DISPLAY: (
        "screen, screens, screenshot, monitor, laptop, page, display, displays, displaying, showing, shows, "
        "sign, poster, shirt, mug, sticker, meme, window, dialog, icon, illustration, cartoon, bildschirm, "
        "écran, pantalla, 屏幕, 画面"
    ),
}

_WORD = re.compile(r"\w+(?:'\w+)?")
_UNSPACED = re.compile(r"[\u0600-\u06ff\u0900-\u097f\u3040-\u30ff\u4e00-\u9fff\uac00-\ud7af]")
"""The scripts whose words are searched as substrings, because they have no spaces or take affixes."""

_IDIOM = re.compile(r"can(?:'t|not) (?:believe|wait|stop|resist|get (?:enough|over)|help (?:but|it|\w+ing))")


def _index_phrases() -> tuple[dict[str, list[tuple[str, Sign]]], list[tuple[str, Sign]]]:
    by_first_word, substrings = defaultdict(list), []
    for sign, phrases in _PHRASES.items():
        for phrase in phrases.split(", "):
            if _UNSPACED.search(phrase):
                substrings.append((phrase, sign))
            else:
                by_first_word[phrase.split()[0]].append((f" {phrase} ", sign))
    return dict(by_first_word), substrings


_BY_FIRST_WORD, _SUBSTRINGS = _index_phrases()


def split_words(text: str) -> list[str]:
    """Split a text into lower-case words. A contraction, such as "can't", is one word."""
    return _WORD.findall(text.lower().replace("\u2019", "'"))


def find_signs(words: list[str]) -> set[Sign]:
    """Return the signs in the words from `split_words`, in time linear in their length."""
    return {sign for _, sign in find_phrases(words)}


def find_phrases(words: list[str]) -> list[tuple[str, Sign]]:
    """Return each different phrase among the words that is a sign, with that sign."""
    joined = f" {' '.join(words)} "
    if " can" in joined:
        joined = _IDIOM.sub("", joined)
    candidates = [pair for word in _BY_FIRST_WORD.keys() & words for pair in _BY_FIRST_WORD[word]]
    if not joined.isascii() and _UNSPACED.search(joined):
        candidates += _SUBSTRINGS
    return [pair for pair in candidates if pair[0] in joined]

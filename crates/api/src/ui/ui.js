// Keeps the page up to date. The server renders all text; this script replaces what has changed, and says when the
// server stops responding.
'use strict';

const SILENCE_LIMIT_S = 5;
/** @param {string} query An element that each page has. */
const part = (query) => /** @type {HTMLElement} */ (document.querySelector(query));
let lastMessage = Date.now();
/** @type {EventSource | null} */
let stream = null;

/**
 * Makes `old` equal to `fresh`. Nodes are kept where possible, and with them the focus, a selection and open details.
 * @param {ChildNode} old
 * @param {ChildNode} fresh
 */
function morph(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh);
    return;
  }
  if (!(old instanceof Element && fresh instanceof Element)) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== 'open') old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  morphChildren(old, [...fresh.childNodes]);
}

/** @param {ChildNode} node */
const idOf = (node) => (node instanceof Element ? node.id : '');

/**
 * A child with an id is matched by it, and any other child by its position.
 * @param {Element} parent
 * @param {ChildNode[]} children
 */
function morphChildren(parent, children) {
  const ids = new Set(children.map(idOf));
  for (const child of [...parent.children]) {
    if (child.id && !ids.has(child.id)) child.remove();
  }
  children.forEach((child, index) => {
    const present = parent.childNodes[index];
    if (present && idOf(present) === idOf(child)) morph(present, child);
    else parent.insertBefore(child, present || null);
  });
  while (parent.childNodes.length > children.length) parent.childNodes[children.length].remove();
}

/** @param {string} text */
function update(text) {
  const before = part('main').dataset.state;
  const fresh = new DOMParser().parseFromString(text, 'text/html');
  for (const element of fresh.querySelectorAll('body > header, main')) morph(part(element.localName), element);
  const { state, level, title = '' } = part('main').dataset;
  document.title = title;
  const icon = part('link[rel=icon]');
  if (icon.getAttribute('href') !== `icon-${level}.svg`) icon.setAttribute('href', `icon-${level}.svg`);
  // A screen reader announces a new state, but not each second of its duration.
  if (state !== before) part('#announcement').textContent = part('#headline').textContent;
}

function connect() {
  if (stream) stream.close();
  else lastMessage = Date.now();
  stream = new EventSource(`live${location.search}`);
  stream.onerror = async ({ target }) => {
    // The server has answered with an error. If the token is no longer valid, the page must ask for another one.
    if (!(target instanceof EventSource) || target.readyState !== EventSource.CLOSED) return;
    const answer = await fetch('./', { method: 'HEAD' }).catch(() => null);
    if (answer && [401, 403].includes(answer.status)) location.reload();
  };
  stream.onmessage = ({ data }) => {
    lastMessage = Date.now();
    if (data) update(data);
    showSilence();
    // A browser has only six connections to a server, so a hidden tab asks at intervals, for its title and icon.
    if (document.hidden && stream) {
      stream.close();
      stream = null;
    }
  };
}

function showSilence() {
  const seconds = Math.floor((Date.now() - lastMessage) / 1000);
  const isSilent = seconds >= SILENCE_LIMIT_S;
  if (!stream) {
    if (isSilent || !document.hidden) connect();
    return;
  }
  part('#disconnected').hidden = !isSilent;
  document.body.classList.toggle('outdated', isSilent);
  if (!isSilent) return;
  part('#silence').textContent = seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`;
  document.title = `no response · ${part('.brand').textContent}`;
  // A connection to a machine that has failed can stay open for minutes.
  if (seconds % SILENCE_LIMIT_S === 0) connect();
}

part('#silence').setAttribute('aria-hidden', 'true');
setInterval(showSilence, 1000);
connect();

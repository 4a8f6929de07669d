// Make an element look like a fresh copy by changing only what differs. Focus, selections, scrolling and opened
// sections then stay, so a page can update while somebody reads it.

function copyAttributes(old, fresh) {
  for (const { name } of [...old.attributes]) if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
}

const isSame = (old, fresh) => old.nodeName === fresh.nodeName && old.id === fresh.id;

function morphChildren(old, fresh) {
  let current = old.firstChild;
  for (const part of [...fresh.childNodes]) {
    // Parts come and go before others, so look a few places ahead for the one that stays.
    let match = current;
    for (let skipped = 0; match && !isSame(match, part); skipped++) match = skipped < 4 || part.id ? match.nextSibling : null;
    if (!match) {
      old.insertBefore(part, current);
      continue;
    }
    while (current !== match) {
      const gone = current;
      current = current.nextSibling;
      gone.remove();
    }
    current = match.nextSibling;
    if (match.nodeType !== Node.ELEMENT_NODE) {
      if (match.nodeValue !== part.nodeValue) match.nodeValue = part.nodeValue;
    } else if (!match.isEqualNode(part)) {
      copyAttributes(match, part);
      morphChildren(match, part);
    }
  }
  while (current) {
    const gone = current;
    current = current.nextSibling;
    gone.remove();
  }
}

// White space between elements is left out, or it would be matched across the elements that stay.
function dropBlanks(root) {
  const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  const blanks = [];
  while (walker.nextNode()) {
    const { nodeValue, parentElement } = walker.currentNode;
    if (!nodeValue.trim() && parentElement?.matches("main, div, section, dl, ul, table, thead, tbody, tr, figure, svg")) blanks.push(walker.currentNode);
  }
  for (const blank of blanks) blank.remove();
  return root;
}

export function morph(old, fresh) {
  morphChildren(dropBlanks(old), dropBlanks(fresh));
}

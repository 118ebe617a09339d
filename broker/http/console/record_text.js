// Formats the parts of records, and JSON.

export const time = (ms) =>
  new Date(ms).toLocaleTimeString([], { hour12: false }) + '.' + String(ms % 1000).padStart(3, '0');

// The local date, as in 2026-12-24.
export const date = (ms) => {
  const at = new Date(ms);
  return [at.getFullYear(), at.getMonth() + 1, at.getDate()].map((each) => String(each).padStart(2, '0')).join('-');
};

const SCHEMA_TYPES = { AVRO: 'Avro', PROTOBUF: 'Protobuf', JSON: 'JSON Schema' };

// The schema of a key or value, with as much as is known of it.
export const schemaName = ({ id, type, subject, version, message }) =>
  [subject && `${subject} version ${version}`, message, SCHEMA_TYPES[type], `id ${id}`].filter(Boolean).join(', ');

// JSON with line breaks, digit for digit as it was written. What is no JSON stays as it is.
export function pretty(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let out = '';
  let depth = 0;
  let opened = false;
  const line = () => '\n' + '  '.repeat(depth);
  for (const [token] of text.matchAll(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g)) {
    const closes = token === '}' || token === ']';
    if (closes) depth--;
    if (opened !== closes) out += line(); // an empty object or array stays on one line
    opened = token === '{' || token === '[';
    if (opened) {
      depth++;
      out += token;
    } else if (token === ',') out += token + line();
    else if (token === ':') out += ': ';
    else out += token;
  }
  return out;
}

// A key, value or header as the API shows it with type=STRING: text, or base64 of what is none.
export const shown = (part) =>
  part === null || part === undefined ? null : part.type === 'BINARY' ? `base64 ${part.data}` : String(part.data);

export const isJson = (text) => {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
};

// Records as JSON Lines and CSV. Keys, values and headers are text here, so no number is ever rounded.

// Whether other parsers read this as JSON too. In the API, null as data is a tombstone.
function isJson(text) {
  const portable = (name, value) => {
    if (value === Infinity || value === -Infinity) throw new RangeError();
    encodeURIComponent(typeof value === 'string' ? `${name} ${value}` : name); // throws for a lone surrogate
    return value;
  };
  try {
    return JSON.parse(text, portable) !== null;
  } catch {
    return false;
  }
}

// Line breaks in JSON are always outside its strings.
const valueJson = (value) =>
  value?.type === 'STRING' && isJson(value.data)
    ? `{"type":"JSON","data":${value.data.replace(/[\r\n]/g, '').trim()}}`
    : JSON.stringify(value);

const schemaField = (part, schema) => (schema === undefined ? '' : `,"${part}_schema":${JSON.stringify(schema)}`);

// The form that the API reads and writes. A key stays a string, since its exact bytes choose the partition.
const jsonLine = ({ topic, partition, offset, timestamp, key, value, headers, key_schema, value_schema }) =>
  `{"topic":${JSON.stringify(topic)},"partition":${partition},"offset":${offset},"timestamp":${timestamp},"key":${JSON.stringify(key)},"value":${valueJson(value)},"headers":${JSON.stringify(headers)}${schemaField('key', key_schema)}${schemaField('value', value_schema)}}\n`;

// biome-ignore lint/suspicious/noControlCharactersInRegex: spreadsheets skip them before a formula
const FORMULA = /^(?:[\t\r\n]|[\s\0-\x1f]*[-=+@\uff1d\uff0b\uff0d\uff20])/;
const NUMBER = /^-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?$/;
const cell = (text) => `"${FORMULA.test(text) && !NUMBER.test(text) ? "'" : ''}${text.replaceAll('"', '""')}"`;
const cells = (part) => (part === null ? ['', 'null'] : [cell(part.data), part.type === 'BINARY' ? 'base64' : 'text']);

const csvLine = ({ topic, partition, offset, timestamp, key, value, headers }) =>
  `${[
    cell(topic),
    partition,
    offset,
    new Date(timestamp).toJSON() ?? timestamp,
    ...cells(key),
    ...cells(value),
    cell(JSON.stringify(headers)),
  ].join()}\r\n`;

// Spreadsheets recognize UTF-8 by the byte order mark.
export const FORMATS = {
  jsonl: { name: 'JSON Lines', type: 'application/jsonl', head: '', line: jsonLine },
  csv: {
    name: 'CSV',
    type: 'text/csv',
    head: '\ufefftopic,partition,offset,timestamp,key,key_encoding,value,value_encoding,headers\r\n',
    line: csvLine,
  },
};

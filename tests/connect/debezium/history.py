"""Tables with values of many types, and the statements that change them."""

# name: (type, values as PostgreSQL's input functions read them)
COLUMNS = {
    "bool": ("boolean", ["t", "f"]),
    "int2": ("smallint", ["-32768", "7"]),
    "int4": ("integer", ["2147483647", "0"]),
    "int8": ("bigint", ["-9223372036854775808", "9007199254740993"]),
    "oid": ("oid", ["4294967295"]),
    "float4": ("real", ["1.1", "3", "NaN", "-Infinity", "1e30"]),
    "float8": ("double precision", ["0.1", "1e-300", "NaN", "Infinity", "-0", "5"]),
    "fixed": ("numeric(10,2)", ["12.30", "-1.28", "0", "1.28", "-99999999.99"]),
    "whole": ("numeric(30)", ["123456789012345678901234567890", "-1"]),
    "rounded": ("numeric(5,-2)", ["12300"]),
    "free": ("numeric", ["1.500", "-0.000000000000000000000000000000000001", "1000", "0"]),
    "fixed_nan": ("numeric(10,2)", ["NaN"]),
    "free_nan": ("numeric", ["NaN", "Infinity", "-Infinity"]),
    "money": ("money", ["1234.56", "-0.07", "90000000000000000.07"]),
    "text": ("text", ['a "b" \\ \n ü 😀', ""]),
    "varchar": ("varchar(10)", ["abc"]),
    "char": ("char(5)", ["ab"]),
    "one_char": ('"char"', ["x"]),
    "name": ("name", ["pg"]),
    "bytea": ("bytea", ["\\x00ff10", "\\x"]),
    "bit": ("bit(1)", ["1", "0"]),
    "bits": ("bit(10)", ["1000000011", "0000000001", "0000000000"]),
    "varbit": ("varbit(20)", ["101000000001", "1"]),
    "varbit1": ("varbit(1)", ["1", "0"]),
    "varbit_zeros": ("varbit", ["00101", "", "0"]),
    "date": ("date", ["2024-02-29", "1969-12-31", "0001-01-01", "1500-03-01", "0044-03-15 BC", "12345-01-01"]),
    "date_infinite": ("date", ["infinity", "-infinity"]),
    "time": ("time", ["12:34:56.789012", "00:00:00", "24:00:00"]),
    "time3": ("time(3)", ["12:34:56.789"]),
    "time0": ("time(0)", ["12:34:56"]),
    "timetz": ("timetz", ["12:34:56.789+00", "01:00:00+00"]),
    "timetz_zone": ("timetz", ["12:34:56.5+02", "01:00:00+05:30"]),
    "timestamp": (
        "timestamp",
        ["2024-02-29 12:34:56.789012", "1969-12-31 23:59:59.5", "infinity", "-infinity", "0044-03-15 12:00 BC"],
    ),
    "timestamp3": ("timestamp(3)", ["2024-02-29 12:34:56.789", "1900-01-01", "infinity", "-infinity"]),
    "timestamp0": ("timestamp(0)", ["2024-02-29 12:34:56"]),
    "timestamptz": (
        "timestamptz",
        ["2024-02-29 12:34:56.78+02", "infinity", "-infinity", "0044-03-15 12:00Z BC", "12345-01-01 00:00Z"],
    ),
    "timestamptz3": ("timestamptz(3)", ["2024-02-29 12:34:56.78+02", "2024-01-01 00:00Z"]),
    "timestamptz0": ("timestamptz(0)", ["2024-01-01 00:00Z"]),
    "interval": (
        "interval",
        ["1 year 2 mons 3 days 04:05:06.78", "-1 day 00:00:00.000001", "0", "-00:00:01.5", "-00:00:00.5", "100 hours"],
    ),
    "uuid": ("uuid", ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"]),
    "json": ("json", ['{"b": 1,  "a": [1.10]}', "null", '"text"']),
    "jsonb": ("jsonb", ['{"b": 1, "a": [1.10]}', "null", "1"]),
    "xml": ("xml", ["<a>b</a>"]),
    "inet": ("inet", ["10.0.0.1", "::1/64"]),
    "cidr": ("cidr", ["10.0.0.0/8"]),
    "macaddr": ("macaddr", ["08:00:2b:01:02:03"]),
    "point": ("point", ["(1.5,-2)"]),
    "box": ("box", ["(1,1),(0,0)"]),
    "int4range": ("int4range", ["[1,5)", "empty"]),
    "tstzrange": ("tstzrange", ['["2024-01-01 00:00Z",)']),
    "multirange": ("int4multirange", ["{[1,3),[5,7)}"]),
    "tsvector": ("tsvector", ["a:1 b:2"]),
    "enum": ("mood", ["glad"]),
    "composite": ("pair", ['(1,"a b")']),
    "domain_int": ("positive", ["5"]),
    "domain_numeric": ("price", ["5.25"]),
    "domain_json": ("document", ['{"a": 1}']),
    "hstore": ("hstore", ['a=>1, "b c"=>NULL, q=>"\\""', ""]),
    "citext": ("citext", ["Ab"]),
    "ltree": ("ltree", ["a.b"]),
    "ints": ("integer[]", ["{1,NULL,3}", "{}"]),
    "bools": ("boolean[]", ["{t,f}"]),
    "floats": ("float8[]", ["{1.5,NaN}"]),
    "texts": ("text[]", ['{a,"b c","NULL",NULL,"","q\\"\\\\","{,}"}']),
    "fixeds": ("numeric(10,2)[]", ["{1.50,-2.00}"]),
    "frees": ("numeric[]", ["{1.50,2}"]),
    "dates": ("date[]", ["{2024-02-29}"]),
    "times": ("time[]", ["{12:00:00.5}"]),
    "timestamps": ("timestamp[]", ['{"2024-02-29 12:34:56.789012"}']),
    "timestamps3": ("timestamp(3)[]", ['{"2024-02-29 12:34:56.789"}']),
    "timestamptzs": ("timestamptz[]", ['{"2024-02-29 12:34:56.78Z"}']),
    "uuids": ("uuid[]", ["{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}"]),
    "jsonbs": ("jsonb[]", ['{"{\\"a\\": 1}","null",NULL}']),
    "byteas": ("bytea[]", ['{"\\\\x00ff"}']),
    "enums": ("mood[]", ["{glad,sad}"]),
    "intervals": ("interval[]", ['{"1 day"}']),
    "boxes": ("box[]", ["{(1,1),(0,0);(2,2),(1,1)}"]),
    "matrix": ("integer[]", ["{{1,2},{3,NULL}}"]),
    "shifted": ("integer[]", ["[0:1]={1,2}"]),
}

TYPES = """
    CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE EXTENSION ltree;
    CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (a int, b text);
    CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE DOMAIN price AS numeric(8,2);
    CREATE DOMAIN document AS jsonb
"""
ALL_TYPES = f"(id int PRIMARY KEY, {', '.join(f'c_{name} {kind}' for name, (kind, _) in COLUMNS.items())})"
ROWS = max(len(values) for _, values in COLUMNS.values()) + 1  # the last row has only NULLs


def insert_all_types(database, table, first_id):
    for index in range(ROWS):
        row = [values[index] if index < len(values) else None for _, values in COLUMNS.values()]
        database.execute(f"INSERT INTO {table} VALUES (%s{', %s' * len(row)})", [first_id + index, *row])


TABLES = {
    "typed": ALL_TYPES,
    "members": "(person int, team text, role text NOT NULL, PRIMARY KEY (team, person))",
    "priced": "(price numeric(9,0), at timestamp(3), note text, PRIMARY KEY (price, at))",
    "toasted": "(id int PRIMARY KEY, n int, t text, b bytea, j jsonb, ts text[], ns int[], us uuid[], h hstore)",
    "toasted_number": "(id int PRIMARY KEY, n int, large numeric)",
    "rekeyed": "(id int PRIMARY KEY, t text)",
    "whole": "(id int PRIMARY KEY, n int, t text)",
    "orders": "(id int, year int, note text, PRIMARY KEY (id, year)) PARTITION BY LIST (year)",
    "defaults": "(id int PRIMARY KEY, n int DEFAULT 5)",
    "emptied": "(id int PRIMARY KEY)",
    "migrated": "(id int PRIMARY KEY, a int, b text)",
    "marks": "(id int PRIMARY KEY)",
}
LARGE = ("t", "b", "j", "ts", "ns", "us", "h")
SETUP = f"""
    CREATE TABLE orders_2025 PARTITION OF orders FOR VALUES IN (2025);
    CREATE TABLE orders_2026 PARTITION OF orders FOR VALUES IN (2026);
    ALTER TABLE whole REPLICA IDENTITY FULL, ALTER t SET STORAGE EXTERNAL;
    ALTER TABLE toasted {", ".join(f"ALTER {name} SET STORAGE EXTERNAL" for name in LARGE)};
    ALTER TABLE toasted_number ALTER large SET STORAGE EXTERNAL; ALTER TABLE rekeyed ALTER t SET STORAGE EXTERNAL;
    INSERT INTO members VALUES (1, 'a', 'old'), (2, 'b', 'old');
"""
LONG = "repeat('a', 3000)"
STEPS = [
    """
    UPDATE typed SET c_int4 = 1 WHERE id = 100; DELETE FROM typed WHERE id = 0;
    INSERT INTO members VALUES (3, 'c', 'new'); UPDATE members SET role = 'changed' WHERE person = 1;
    UPDATE members SET team = 'z' WHERE person = 2; DELETE FROM members WHERE person = 3;
    INSERT INTO priced VALUES (1234, '2024-01-01 00:00:00.5', 'a'), (-2658824, '2024-01-01', 'b'),
        (7, '2024-01-01', 'c');
    DELETE FROM priced WHERE note <> 'c'; INSERT INTO defaults VALUES (1, NULL);
    """,
    f"""
    INSERT INTO toasted SELECT id, 1, {LONG}, {LONG}::bytea, to_jsonb({LONG}), ARRAY[{LONG}], array_fill(1, '{{1000}}'),
        array_fill(gen_random_uuid(), '{{300}}'), hstore('a', {LONG}) FROM generate_series(1, 2) id;
    INSERT INTO toasted_number VALUES (1, 1, ('0.' || repeat('1', 6000))::numeric); UPDATE toasted_number SET n = 2;
    UPDATE toasted SET n = 2 WHERE id = 1; INSERT INTO rekeyed VALUES (1, {LONG}); UPDATE rekeyed SET id = 2;
    INSERT INTO whole VALUES (1, 1, {LONG}), (5, 5, 'short'); UPDATE whole SET n = 2 WHERE id = 1;
    UPDATE whole SET id = 2 WHERE id = 1; DELETE FROM whole WHERE id = 5;
    """,
    """
    INSERT INTO orders VALUES (1, 2025, 'a'), (2, 2026, 'b'), (3, 2026, 'c'); UPDATE orders SET note = 'd' WHERE id = 2;
    UPDATE orders SET year = 2026 WHERE id = 1; DELETE FROM orders WHERE id = 3;
    """,
    "INSERT INTO emptied VALUES (1), (2); INSERT INTO migrated VALUES (1, 1, 'b')",
    "TRUNCATE emptied; INSERT INTO emptied VALUES (3)",
    "ALTER TABLE migrated ADD c date; INSERT INTO migrated VALUES (2, 2, 'b', '2024-01-01')",
    "ALTER TABLE migrated DROP b; UPDATE migrated SET a = 3 WHERE id = 1",
    "ALTER TABLE migrated RENAME a TO z; ALTER TABLE migrated ALTER z TYPE numeric(6,1); UPDATE migrated SET z = 0.5",
]
"""Transactions. Both sources read each before the next begins, since they look up tables in the present catalog."""

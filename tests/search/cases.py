"""Generates indexes, documents, queries and pipelines for differential.py."""

import json
import random
from typing import Any, NamedTuple

Command = list[str]

WORDS = ["red", "blue", "hat", "hats", "shoe", "shoes", "run", "running", "city", "cities", "7"]
STOPWORDS = ["the", "and"]
NUMBERS = ["-7", "3.5", "1e-5", "+7"]
# Some of these match stems.
PATTERNS = ["*ing", "*ats", "*iti", "*un", "*at*", "%blu%", "%run%", "%citi%"]
DOCUMENT_KEYS = [f"k{number:02}" for number in range(16)]
TAGS = ["Ann", "ann", "bob", "x-y", "new york", "corp\\nina", "b"]
TEXT_FIELDS = ["t", "u"]
OPTIONS = {
    "t": ["TEXT", "TEXT SORTABLE", "TEXT SORTABLE UNF", "TEXT NOSTEM"],
    "u": ["TEXT", "TEXT WEIGHT 2"],
    "c": ["TAG", "TAG SORTABLE", "TAG CASESENSITIVE", "TAG SORTABLE UNF"],
    "n": ["NUMERIC", "NUMERIC SORTABLE"],
    "id": ["NUMERIC", "NUMERIC SORTABLE"],
}
FILTERS = ["@id>3", "@id!=2 && @id<9", "exists(@n) && @n>=0", "!exists(@c)"]
NUMBER_EXPRESSIONS = ["@id*2+1", "@id%3", "floor(@id/4)", "abs(@id-5)", "sqrt(@id)", "2^@id"]
TEXT_EXPRESSIONS = ["upper(@t)", "strlen(@t)", "substr(@t,1,3)", 'contains(@t,"at")']
TESTS = ["@id>4", "@id<+inf", "@id%2==0 || @id<3", 'startswith(@t,"r")', "!(@id==5)"]
REDUCERS = ["COUNT", "SUM", "MIN", "MAX", "AVG", "STDDEV", "COUNT_DISTINCT", "TOLIST"]


class Case(NamedTuple):
    command: Command
    # Whether the order of the results is determined.
    is_ordered: bool


def escape(text: str) -> str:
    return "".join(it if it.isalnum() else f"\\{it}" for it in text)


class Generator:
    """Every document has `t` and a distinct `id`. The other fields may be missing.

    It avoids some faults of Redis before version 8.
    """

    def __init__(self, seed: int, is_before_8: bool) -> None:
        self.rng = random.Random(seed)
        self.is_before_8 = is_before_8
        self.has_nostem = False
        self.is_json = self.rng.random() < 0.5
        self.has_sortable = self.chance(0.7)
        # Before version 8, Redis may negate a word in all fields.
        self.has_one_text = self.chance(0.5)
        self.dialect = 1

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def setup(self) -> list[Command]:
        create = ["FT.CREATE", "i", "ON", "JSON" if self.is_json else "HASH", "PREFIX", "1", "k"]
        create += ["FILTER", self.rng.choice(FILTERS)] * self.chance(0.2) + ["SCHEMA"]
        for name, options in OPTIONS.items():
            create += [f"$.{name}", "AS", name] if self.is_json else [name]
            create += self.rng.choice(options if self.has_sortable else options[:1]).split()
        self.has_nostem = "NOSTEM" in create
        return [create, *(self.document(number) for number in range(len(DOCUMENT_KEYS)))]

    def document(self, number: int) -> Command:
        def text() -> str:
            words = self.rng.choices(WORDS + STOPWORDS, k=self.rng.randint(0, 4))
            # Redis takes a word with an escaped `+` for a stem.
            numbers = NUMBERS + [escape(it) for it in NUMBERS if it[0] != "+"]
            words += [self.rng.choice(numbers)] * self.chance(0.2)
            words.append(self.rng.choice(WORDS[:-1]))
            return " ".join(it.title() if self.chance(0.2) else it for it in words)

        optional = {"u": text(), "c": self.rng.choice(TAGS), "n": self.rng.randint(-4, 24) / 2}
        fields: dict[str, Any] = {name: it for name, it in optional.items() if self.chance(0.85)}
        if self.has_one_text:
            fields.pop("u", None)
        fields |= {"t": text(), "id": number}
        if self.is_json:
            return ["JSON.SET", DOCUMENT_KEYS[number], "$", json.dumps(fields)]
        return ["HSET", DOCUMENT_KEYS[number], *(str(it) for pair in fields.items() for it in pair)]

    def text_clause(self) -> str:
        word, other = self.rng.choices(WORDS[:-1], k=2)
        number = self.rng.choice([WORDS[-1], *NUMBERS])
        pattern = self.rng.choice(PATTERNS)
        forms = [word] * 6 + [f"{word[:3]}*", pattern, self.rng.choice(STOPWORDS), number]
        forms += [f'"{word} {other}"', f"'{word} {other}'"]
        forms += [self.rng.choice([f"{word}-7", f'"{word} {number}"', f'"{word} {word} {other}"'])]
        if self.dialect > 1:
            forms += ["$word", f'"{word[:3]}"*', f"w'{word[0]}?{word[2]}*'"]
        return self.rng.choice(forms)

    def field_clause(self) -> str:
        low, high = sorted(self.rng.choices(["-inf", "0", "2.5", "6", "+inf"], k=2), key=float)
        tags = " | ".join(map(escape, self.rng.choices(TAGS, k=self.rng.randint(1, 2))))
        forms = [f"@c:{{{tags}}}", "@c:{an*}", f"@n:[{low} {high}]", f"@n:[({low} ({high}]"]
        if self.dialect > 1:
            forms += ["@c:{$tag}", f'@c:{{"{self.rng.choice(TAGS)}"}}', f"@n>={low}"]
        return self.rng.choice(forms)

    def query(self, depth: int = 2, is_text: bool = False) -> str:
        parts = []
        for at in range(self.rng.randint(1, 3)):
            parts += [self.rng.choice([" ", " ", "|", " | "])] * (at > 0)
            operator = self.rng.choice(["-", "-", "~"]) * self.chance(0.15)
            scope = f"@{self.rng.choice(TEXT_FIELDS)}:" * (not is_text and self.chance(0.25))
            if depth and self.chance(0.25):
                clause = f"({self.query(depth - 1, is_text or bool(scope))})"
            elif not is_text and not scope and self.chance(0.3):
                clause = self.field_clause()
            else:
                clause = self.text_clause()
            clause = operator + scope + clause
            parts.append(f"({clause})" if self.chance(0.2) else clause)
        return "".join(parts)

    def meets_old_fault(self, query: str) -> bool:
        """Redis 7.4 drops operands of a union with a stop word, and may negate in all fields."""
        has_stopword = any(it in query for it in STOPWORDS)
        negates_field = "-" in query and ("@t:" in query or "@u:" in query)
        return (has_stopword and "|" in query) or (negates_field and not self.has_one_text)

    def nearby_words(self) -> str:
        """Only a word that the query repeats can fill two places."""
        words = self.rng.sample(["red", "blue", "hat", "shoe", "run", "city"], 6)
        if self.chance(0.1):
            return " ".join(self.rng.choices(words[:2], k=self.rng.randint(2, 3)))
        pairs = zip(words[: self.rng.randint(2, 3)], words[3:], strict=False)
        # Redis 7.4 knows the positions of only one word with a prefix.
        count = 2 if self.is_before_8 else 3
        forms = ([a, f"({a}|{b})", f"({a[:3]}*)"][:count] for a, b in pairs)
        return " ".join(map(self.rng.choice, forms))

    def case(self) -> Case:
        # Before Redis 8, dialects 3 and 4 returned sortable JSON fields without their array.
        has_old_arrays = self.is_before_8 and self.is_json and self.has_sortable
        self.dialect = self.rng.randint(1, 2 if has_old_arrays else 4)
        command, is_ordered = self.search() if self.chance(0.6) else self.aggregate()
        # Otherwise dialect 4 stops counting early.
        command[3:3] = ["WITHCOUNT"] * (self.dialect == 4)
        if self.dialect > 1:
            word, tag = self.rng.choice(WORDS), escape(self.rng.choice(TAGS))
            command += ["PARAMS", "4", "word", word, "tag", tag]
        return Case([*command, "DIALECT", str(self.dialect)], is_ordered)

    def search(self) -> Case:
        options = self.rng.choice(["NOCONTENT", "NOCONTENT", "RETURN 2 id c", "RETURN 2 t n"])
        query = self.query()
        while self.is_before_8 and self.meets_old_fault(query):
            query = self.query()
        if self.chance(0.1):
            query = self.nearby_words()
            options += f" SLOP {self.rng.randint(0, 2)}" + " INORDER" * self.chance(0.4)
        # Before Redis 8, stems were not sought under `-` and `~`, and were in NOSTEM fields.
        # SLOP saw only one form of a word.
        is_special = self.has_nostem or "SLOP" in options or "-" in query or "~" in query
        has_old_stems = self.is_before_8 and is_special
        options += " VERBATIM" * (self.chance(0.15) or has_old_stems)
        options += " INFIELDS 1 t" * (self.chance(0.05) and "-" not in query)
        if is_ordered := self.chance(0.3):
            options += f" SORTBY id {self.rng.choice(['ASC', 'DESC'])}"
        limit = f"LIMIT {self.rng.randint(0, 2)} 5" if is_ordered else "LIMIT 0 99"
        return Case(["FT.SEARCH", "i", query, *f"{options} {limit}".split()], is_ordered)

    def aggregate(self) -> Case:
        words = ["FT.AGGREGATE", "i", self.field_clause() if self.chance(0.3) else "*"]
        words += ["LOAD", "2", "@id", "@t"] * self.chance(0.6)
        keys = ["@t", "@c", "@n"]
        if self.is_json and self.chance(0.3):
            words += ["LOAD", "3", "$.id", "AS", "v"]
            keys.append("@v")
        if self.chance(0.5):
            words += ["APPLY", self.rng.choice(NUMBER_EXPRESSIONS + TEXT_EXPRESSIONS), "AS", "a"]
            keys += ["@a", "@a"]
        key, direction = self.rng.choice(keys), self.rng.choice(["ASC", "DESC"])
        test = ["FILTER", self.rng.choice(TESTS)] * self.chance(0.3)
        if self.chance(0.5):
            reducer = self.rng.choice(REDUCERS)
            argument = "0" if reducer == "COUNT" else "1 @id"
            words += test + f"GROUPBY 1 {key} REDUCE {reducer} {argument} AS r".split()
            return Case(words, False)
        order = f"SORTBY 4 {key} {direction} @id ASC" if self.chance(0.7) else "SORTBY 2 @id DESC"
        steps = [(order + " MAX 6" * self.chance(0.3)).split(), test]
        steps += [["LIMIT", str(self.rng.randint(0, 3)), "4"]] * self.chance(0.4)
        self.rng.shuffle(steps)
        return Case(words + [word for step in steps for word in step], True)

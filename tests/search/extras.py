"""Generates cases for highlighting, synonyms, spelling, suggestions and shapes."""

import random

from cases import STOPWORDS, WORDS, Case, Command

DEFINITION = "FT.CREATE e PREFIX 1 e: SCHEMA b TEXT s GEOSHAPE FLAT"
FILLERS = ["alpha", "gamma", "epsilon", "omicron", "x", "lambda", "upsilon", "Omega"]
SYNONYMS = [["red", "crimson", "Omega"], ["hat", "cap"], ["cap", "shoe", "gamma"]]
RELATIONS = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"]


class Extras:
    """Its index `e` covers other keys than that of `Generator`."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.has_synonyms = self.rng.random() < 0.4

    def setup(self) -> list[Command]:
        commands = [DEFINITION.split()]
        for group, words in enumerate(SYNONYMS * self.has_synonyms):
            commands.append(["FT.SYNUPDATE", "e", f"g{group}", "SKIPINITIALSCAN", *words])
        commands.append(["FT.DICTADD", "d", "rod", "Hut", "shore", "hut"])
        for number in range(12):
            commands.append(["HSET", f"e:{number}", "b", self.prose(), "s", self.shape()])
        for _ in range(40):
            text = " ".join(self.rng.choices(WORDS + FILLERS, k=2))
            options = self.rng.choice([[], ["INCR"], ["PAYLOAD", self.rng.choice(WORDS)]])
            commands.append(["FT.SUGADD", "s", text, f"{self.rng.uniform(1, 9):.4}", *options])
        return commands

    def prose(self) -> str:
        words = self.rng.choices(WORDS + STOPWORDS + FILLERS * 4, k=self.rng.randint(2, 60))
        text = "".join(it + self.rng.choice([" ", " ", " ", ", ", ". ", "  "]) for it in words)
        return text.rstrip()

    def shape(self) -> str:
        x, y = self.rng.randint(0, 6), self.rng.randint(0, 6)
        right, top = x + self.rng.randint(1, 6), y + self.rng.randint(1, 6)
        corners = [f"{x} {y}", f"{x} {top}", f"{right} {top}", f"{right} {y}"]
        count = self.rng.choice([1, 3, 4, 4])
        ring = ",".join([*corners[:count], corners[0]])
        return f"POINT({corners[0]})" if count == 1 else f"POLYGON(({ring}))"

    def case(self) -> Case:
        kinds = [self.highlight, self.highlight, self.spelling, self.suggestion, self.relation]
        return Case(self.rng.choice(kinds)(), False)

    def highlight(self) -> Command:
        # Redis marks only one of the words that have a prefix.
        words = self.rng.sample(["red", "blue", "hats", "running", "city", "cap", "ome*"], 2)
        query = self.rng.choice([words[0], " ".join(words), f"{words[0]} ~{words[1]}"])
        # Redis chooses among fragments by the rarity of their terms, so all are asked for.
        summary = f"SUMMARIZE FRAGS 20 LEN {self.rng.randint(0, 12)} SEPARATOR /"
        options = self.rng.choice(["HIGHLIGHT", summary, f"HIGHLIGHT TAGS [ ] {summary}"])
        # Before Redis 8, stems were not sought under `~`.
        options += " VERBATIM" * ("~" in query)
        return ["FT.SEARCH", "e", query, *f"{options} RETURN 1 b LIMIT 0 99 DIALECT 2".split()]

    def spelling(self) -> Command:
        word = self.rng.choice(WORDS[:-1] + FILLERS[:4])
        at = self.rng.randrange(len(word) - 1)
        typo = word[:at] + self.rng.choice(["", "o", "u", word[at]]) + word[at + 1 :]
        options = self.rng.choice(["", "TERMS INCLUDE d", "TERMS EXCLUDE d"])
        return ["FT.SPELLCHECK", "e", typo, *options.split()]

    def suggestion(self) -> Command:
        prefix = self.rng.choice(WORDS + FILLERS)[: self.rng.randint(1, 5)]
        options = self.rng.choice(["MAX 3", "MAX 99 FUZZY", "WITHSCORES WITHPAYLOADS MAX 99"])
        # In Redis, the edit may not leave a single letter.
        options = options.removesuffix(" FUZZY") if len(prefix) < 3 else options
        return ["FT.SUGGET", "s", prefix, *options.split()]

    def relation(self) -> Command:
        query = f"@s:[{self.rng.choice(RELATIONS)} $p]"
        options = ["NOCONTENT", "LIMIT", "0", "99", "DIALECT", "2"]
        return ["FT.SEARCH", "e", query, "PARAMS", "2", "p", self.shape(), *options]

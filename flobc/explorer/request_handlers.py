"""Request handlers of the pages: they read the request, query the index or the source, and render a template."""

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, RedirectResponse, Response

from flobc.analysis.contribution import find_obstacle
from flobc.analysis.contribution_statement import (
    choose_extremes,
    describe_intervals,
    describe_meaning,
    describe_range,
    list_cells,
)
from flobc.chain.influence_bounds import describe_influence
from flobc.chain.summary import explain_reason
from flobc.chain.update_readers import describe_readers
from flobc.chain.verdict import describe_unchecked
from flobc.config.process_names import list_process_names
from flobc.errors import VerificationError
from flobc.explorer.queries import MIN_PREFIX, SearchResult
from flobc.explorer.sqlite_index import Row, describe_outcome
from flobc.explorer.standings import describe_standing
from flobc.explorer.state import Explorer
from flobc.explorer.statements import count_summable, read_statement
from flobc.explorer.svg_charts import Bar, Series, draw_bars, draw_chart
from flobc.learning.privacy.accountant import get_epsilon
from flobc.old_formats.layouts import list_later_fields, list_members
from flobc.protocol.blocks import Block, Decision, UpdateProof, compute_header_digest, find_update_proof
from flobc.protocol.consensus.erasure import count_forgetting
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import SCORE_ONE, get_chain_id
from flobc.protocol.trust import WEIGHT_ONE
from flobc.protocol.versions import is_current_protocol

MAX_QUERY = 200
MAX_NAME = 20
"""A name in a chart has at most this many characters."""
_HEX = re.compile(r"[0-9a-f]{1,64}")
_DIGEST = re.compile(r"[0-9a-fA-F]{64}")
_BLOCK_WORD = re.compile(r"(?i)^(block|round|height|model)[\s#]*(?=\d+$)")
_HEIGHT = re.compile(r"\d{1,18}")


def read_height(explorer: Explorer, text: str) -> int:
    """Return a height for which the chain has a block.

    Raises:
        HTTPException: With status 404, if the text is no such height.
    """
    if not _HEIGHT.fullmatch(text):
        raise HTTPException(404, "A block's height is a whole number; to find a block by its digest, use the search.")

    height = int(text)
    newest_height = explorer.index.height
    if not 1 <= height <= newest_height:
        known_blocks = f"the blocks 1 to {newest_height}" if newest_height else "no blocks yet"
        raise HTTPException(404, f"There is no block {height}: the explorer knows {known_blocks}.")
    return height


def read_digest(text: str, what: str) -> bytes:
    """Return a complete digest or key. ``what`` names it in the error.

    Raises:
        HTTPException: With status 404, unless the text has 64 hexadecimal digits.
    """
    if not _DIGEST.fullmatch(text):
        raise HTTPException(
            404, f"{what} has 64 hexadecimal digits; if you know only the first digits, use the search."
        )
    return bytes.fromhex(text)


def read_start(request: Request, name: str) -> int | None:
    """Return the position in a list at which the requested page starts, or None for the first page.

    Raises:
        HTTPException: With status 404, if the position is no whole number.
    """
    text = request.query_params.get(name)
    if text is None:
        return None
    if not _HEIGHT.fullmatch(text):
        raise HTTPException(404, "This page of the list does not exist; go back to its beginning.")
    return int(text)


def read_query(request: Request) -> str:
    """Return the search text without surrounding spaces and ``#``, which people often copy too."""
    return request.query_params.get("q", "")[:MAX_QUERY].strip().removeprefix("#").strip()


def _read_range(explorer: Explorer, first_text: str | None, last_text: str | None) -> tuple[int, int]:
    """Return the first and the last height of a range, which is open where a text is None. See ``read_height``."""
    first = 1 if first_text is None else read_height(explorer, first_text)
    last = explorer.index.height if last_text is None else read_height(explorer, last_text)
    if first > last > 0:
        raise HTTPException(404, f"There are no blocks from {first} to {last}; swap the two heights.")
    return first, last


def _find_nodes_by_name(explorer: Explorer, name: str) -> list[SearchResult]:
    """Return the nodes that have or asked for this name. A study's site is found as its trainer."""
    annotations = explorer.annotations
    validators = set(explorer.reader.light_client.list_validators())
    results = []
    for key, node_name in annotations.names.items():
        role = "validator" if key in validators else "trainer"
        if name in (node_name, *list_process_names(node_name)) and (role == "trainer" or annotations.study is None):
            results.append(SearchResult(role, node_name, f"/{role}s/{key.hex()}"))
    return results


def search(explorer: Explorer, text: str) -> list[SearchResult]:
    """Return everything that matches ``text``: a height, a name, or the first digits of a digest, id or key."""
    results = _find_nodes_by_name(explorer, "-".join(text.lower().split()))  # people type "trainer 5"
    text = _BLOCK_WORD.sub("", text)
    if _HEIGHT.fullmatch(text) and 1 <= int(text) <= explorer.index.height:
        results.append(SearchResult("block", text, f"/blocks/{int(text)}"))

    digits = text.lower().removeprefix("0x")
    if not _HEX.fullmatch(digits) or len(digits) < MIN_PREFIX:
        return results

    chain = get_chain_id(explorer.reader.genesis).hex()
    if chain.startswith(digits):
        results.append(SearchResult("chain", chain, "/"))
    for key in explorer.reader.light_client.list_validators():
        if key.hex().startswith(digits):
            results.append(SearchResult("validator", key.hex(), f"/validators/{key.hex()}"))
    for key in explorer.queries.find_trainers(digits):
        results.append(SearchResult("trainer", key.hex(), f"/trainers/{key.hex()}"))
    return results + explorer.queries.search(digits)


def shorten_name(name: str) -> str:
    """Return a name that fits into a chart. It keeps its end, because the pods of a release differ only there."""
    return name if len(name) <= MAX_NAME else f"\N{HORIZONTAL ELLIPSIS}{name[1 - MAX_NAME :]}"


def is_own_page(request: Request) -> bool:
    """Return whether to accept a POST request. Requests from pages of other sites are refused."""
    origin = request.headers.get("origin")
    return origin is None or origin == "null" or urlsplit(origin).netloc == request.headers.get("host")


def _describe_old_layouts(version: int) -> dict[str, object] | None:
    """Return as JSON data how an earlier protocol version differs from the layouts that browsers know, or None."""
    if is_current_protocol(version):
        return None
    reasons = list_members(Decision, "reason", version)
    return {
        "lacks": list_later_fields(version),
        "reasons": [(reason.name.lower().replace("_", " "), explain_reason(reason)) for reason in reasons],
    }


class Pages:
    """Request handlers of one explorer.

    Queries to the index run on the event loop. Requests to the source run on threads, because they can take longer.
    """

    def __init__(self, explorer: Explorer) -> None:
        self._explorer = explorer
        self._queries = explorer.queries
        self._genesis = encode(explorer.reader.genesis)
        self._old_layouts = _describe_old_layouts(explorer.reader.genesis.version)

    async def overview(self, _: Request) -> Response:
        """The learning curve, the shares, a status line, and the newest blocks and updates."""
        explorer = self._explorer
        influence = describe_influence(explorer.configuration.params, explorer.list_trainers())
        readers = describe_readers(explorer.reader.genesis, explorer.reader.light_client.reconfigurations)
        return self._render_page("overview.html", live=explorer.render_live(), influence=influence, readers=readers)

    async def summary(self, _: Request) -> Response:
        """The verdict and the health, which every page begins with and fetches again."""
        return self._render_page("summary.html")

    async def verification(self, _: Request) -> Response:
        """What the verdict covers."""
        check = self._explorer.check
        checked = check.result
        unchecked = "" if checked is None else describe_unchecked(checked.files, f"{self._explorer.reader.name}/")
        return self._render_page("verify.html", checked=checked, progress=check.progress, unchecked=unchecked)

    async def verify_again(self, request: Request) -> Response:
        """Renew the verdict without the usual pause."""
        if not is_own_page(request):
            raise HTTPException(403, "Only a page of this explorer may start a verification.")
        self._explorer.check.renew(soon=True)
        return RedirectResponse("/verify", 303)

    async def health(self, _: Request) -> Response:
        """The evidence behind the overview's status line and its notices."""
        return self._render_page("health.html", **self._explorer.describe_health())

    async def blocks(self, request: Request) -> Response:
        """All blocks, in pages."""
        return self._render_page("blocks.html", page=self._queries.list_blocks(read_start(request, "before")))

    async def block(self, request: Request) -> Response:
        """One block with all its content."""
        height = read_height(self._explorer, request.path_params["height"])
        block = await run_in_threadpool(self._require_block, height)
        defect = await run_in_threadpool(self._explorer.find_defect, block, height)
        return self._render_page(
            "block.html",
            height=height,
            block=block,
            digest=compute_header_digest(block.header),
            outcomes=[describe_outcome(item) for item in block.body.decisions],
            defect=defect,
            next_row=self._queries.read_block(height + 1),
            has_model=self._explorer.reader.has_model(block.header.model),
        )

    async def block_bytes(self, request: Request) -> Response:
        """The encoded block. Browsers need it to verify the page."""
        height = read_height(self._explorer, request.path_params["height"])
        block = await run_in_threadpool(self._require_block, height)
        next_row = self._queries.read_block(height + 1)
        return JSONResponse(
            {
                "old": self._old_layouts,
                "header": encode(block.header).hex(),
                "seals": [encode(seal).hex() for seal in block.certificate],
                "reconfigurations": await run_in_threadpool(self._encode_reconfigurations, block),
                "decisions": [encode(item).hex() for item in block.body.decisions],
                "passes": [encode(item).hex() for item in block.body.passes],
                "next_parent": None if next_row is None else next_row["parent"].hex(),
            }
        )

    def _encode_reconfigurations(self, block: Block) -> list[dict[str, object]]:
        """Return the certified headers that prove who certifies a block, oldest first."""
        client = self._explorer.reader.light_client
        with suppress(VerificationError):  # the browser then finds the same defect
            client.find_configuration(block.header)
        return [
            {"header": encode(item.header).hex(), "seals": [encode(seal).hex() for seal in item.certificate]}
            for item in client.reconfigurations
            if item.header.height < block.height
        ]

    async def genesis(self, request: Request) -> Response:
        """The encoded genesis, whose digest is the chain's id; browsers read the validators' keys from it."""
        headers = {"etag": f'"{get_chain_id(self._explorer.reader.genesis).hex()}"'}
        if request.headers.get("if-none-match") == headers["etag"]:
            return Response(status_code=304, headers=headers)  # a genesis with thousands of members is large
        return Response(self._genesis, media_type="application/octet-stream", headers=headers)

    async def update(self, request: Request) -> Response:
        """Render the page of one update: its trainer, its votes and its outcome."""
        update_row, block, proof = await self._find_update(request)

        # A valid body has one header and one set of votes for each decision. But the explorer also shows blocks with a
        # defect, in which they may be missing.
        body = block.body
        index = proof.inclusion.index
        return self._render_page(
            "update.html",
            row=update_row,
            block=block,
            decision=proof.decision,
            outcome=describe_outcome(proof.decision),
            header=body.headers[index] if index < len(body.headers) else None,
            votes=body.votes[index].votes if index < len(body.votes) else (),
            defect=await run_in_threadpool(self._explorer.find_defect, block, update_row["height"]),
        )

    async def update_bytes(self, request: Request) -> Response:
        """An update's proof. Browsers need it to verify the page."""
        _, block, proof = await self._find_update(request)
        index = proof.inclusion.index
        votes = block.body.votes[index] if index < len(block.body.votes) else None
        return JSONResponse(
            {
                "old": self._old_layouts,
                "header": encode(proof.header).hex(),
                "seals": [encode(seal).hex() for seal in proof.certificate],
                "reconfigurations": await run_in_threadpool(self._encode_reconfigurations, block),
                "decision": encode(proof.decision).hex(),
                "votes": None if votes is None else encode(votes).hex(),
                "index": index,
                "size": proof.header.num_decisions,
                "path": [item.hex() for item in proof.inclusion.path],
            }
        )

    async def trainers(self, request: Request) -> Response:
        """All trainers by trust, and their standings."""
        page = self._queries.list_trainers(read_start(request, "first") or 0)
        return self._render_page("trainers.html", page=page, **self._describe_standings(page.rows))

    def _describe_standings(self, rows: Sequence[Row]) -> dict[str, Any]:
        """Return the template values with the standing of each trainer in ``rows``, and the absent trainers."""
        small_share_trainers = self._explorer.find_small_shares()
        is_training = self._explorer.is_training()

        standings = {
            row["trainer"]: describe_standing(
                self._queries.list_recent_outcomes(row["trainer"]),
                row["probation"],
                has_small_share=row["trainer"] in small_share_trainers,
                is_training=is_training,
            )
            for row in rows
        }
        return {"standings": standings, "absences": self._explorer.find_absences()}

    async def trainer(self, request: Request) -> Response:
        """One trainer: trust and weight over time, and its updates."""
        key = read_digest(request.path_params["key"], "A trainer's key")
        trust_row = self._queries.read_trust(key)
        outcome_counts = self._queries.count_outcomes(key)
        if trust_row is None and not outcome_counts:
            raise HTTPException(404, f"There is no trainer {key.hex()[:12]} in any block; see the list of trainers.")

        trust_points = [(row["height"], 100 * row["share"]) for row in self._queries.read_trust_curve(key)]
        update_rows = self._queries.read_weight_curve(key)
        weight_points = [(row["height"], 100 * row["weight"] / WEIGHT_ONE) for row in update_rows]
        score_points = [(row["height"], row["score"] / SCORE_ONE) for row in update_rows if row["score"] is not None]
        share_series = [Series("share of trust", trust_points), Series("weight in the model", weight_points)]

        return self._render_page(
            "trainer.html",
            key=key,
            trust=trust_row,
            **self._describe_standings([] if trust_row is None else [trust_row]),
            counts=outcome_counts,
            notices=self._explorer.list_advice([key]),
            page=self._queries.list_updates(key, read_start(request, "before")),
            epsilon=await run_in_threadpool(self._find_epsilon, key),
            trust_chart=draw_chart("Shares", "per cent", share_series, from_zero=True),
            score_chart=draw_chart(
                "Score", "units from -1 to 1", [Series("the validators' combined score", score_points)]
            ),
        )

    async def contribution(self, request: Request) -> Response:
        """Contribution and trust for a range of blocks; by default, for as many of the newest as a page can sum."""
        obstacle = find_obstacle(self._explorer.configuration.params)
        if obstacle is not None:
            return self._render_page("contribution.html", obstacle=obstacle, asked=None)

        texts = [request.query_params.get(name) for name in ("from", "to")]
        try:
            first, last = _read_range(self._explorer, *texts)
        except HTTPException as error:  # keep the form, so that the viewer can correct it
            page = self._explorer.render("contribution.html", obstacle=error.detail, asked=texts)
            return HTMLResponse(page, error.status_code)
        return await run_in_threadpool(self._render_contribution, first, last)

    def _render_contribution(self, first: int, last: int) -> Response:
        """Render the contribution page for the heights ``first`` to ``last``. Of too many blocks, the newest count."""
        explorer = self._explorer
        first_summed = max(first, last + 1 - count_summable(explorer.index, last))
        statement = read_statement(explorer.reader.genesis, explorer.index, first_summed, last)

        annotations = explorer.annotations
        bars = [
            Bar(shorten_name(annotations.get_name(item.trainer)), item.value, item.margin or 0.0)
            for item in choose_extremes(statement.contributions)
        ]

        return self._render_page(
            "contribution.html",
            obstacle=None,
            statement=statement,
            is_shortened=first_summed > first,
            meaning=describe_meaning(explorer.reader.genesis.version),
            covered=describe_range(statement),
            certainty=describe_intervals(statement),
            trust_shares=self._queries.read_trust_shares(last),
            rows=[(contribution, list_cells(contribution, "")) for contribution in statement.contributions],
            chart=draw_bars("Contribution by trainer", "fall of the validators' loss", bars),
        )

    def _find_epsilon(self, key: bytes) -> float | None:
        """Return the epsilon that a trainer had spent after its newest update in a block; None if it is unknown."""
        privacy = self._explorer.reader.genesis.params.privacy
        newest_updates = self._queries.list_updates(key).rows[:1]
        if not privacy.noise or not newest_updates:
            return None
        headers = self._require_block(newest_updates[0]["height"]).body.headers
        return get_epsilon(privacy, max((header.updates for header in headers if header.trainer == key), default=0))

    async def validators(self, _: Request) -> Response:
        """All validators, with their numbers of votes and seals."""
        keys = self._explorer.reader.light_client.list_validators()
        core = self._explorer.follower.core
        forgetting = (0, 0) if core is None else count_forgetting(core)
        rows = [(key, self._queries.read_work(key)) for key in keys]
        return self._render_page(
            "validators.html", rows=rows, forgetting=forgetting, notices=self._explorer.list_advice(keys)
        )

    async def validator(self, request: Request) -> Response:
        """One validator: its seals, its votes, and their distance from the median."""
        key = read_digest(request.path_params["key"], "A validator's key")
        if key not in self._explorer.reader.light_client.list_validators():
            raise HTTPException(
                404, f"There is no validator {key.hex()[:12]} in this chain; see the list of validators."
            )

        curve = [(row["height"], row["distance"] / SCORE_ONE) for row in self._queries.read_work_curve(key)]
        return self._render_page(
            "validator.html",
            key=key,
            work=self._queries.read_work(key),
            notices=self._explorer.list_advice([key]),
            page=self._queries.list_work(key, read_start(request, "before")),
            chart=draw_chart(
                "Distance from the median score", "units of the score", [Series("mean of a block", curve)]
            ),
        )

    async def search(self, request: Request) -> Response:
        """Search for a height, a name, or the first digits of a digest, id or key."""
        query = read_query(request)
        results = search(self._explorer, query)
        if len(results) == 1:
            return RedirectResponse(results[0].path, 303)
        return self._render_page("search.html", 200 if results or not query else 404, query=query, found=results)

    async def alive(self, _: Request) -> Response:
        """Liveness probe: the process answers."""
        return Response("alive\n", media_type="text/plain")

    async def ready(self, _: Request) -> Response:
        """Readiness probe: succeeds once the index has caught up with the source, even if the source fails later."""
        condition = self._explorer.follower.condition
        is_ready = condition.target is not None and condition.height >= condition.target
        return Response(f"{condition.word}\n", 200 if is_ready else 503, media_type="text/plain")

    def _render_page(self, template: str, status: int = 200, **values: Any) -> Response:
        return HTMLResponse(self._explorer.render(template, **values), status)

    def _require_block(self, height: int) -> Block:
        """Return a block from the source, or answer with status 404 if the source has deleted it."""
        block = self._explorer.read_block(height)
        if block is None:
            raise HTTPException(404, f"{self._explorer.reader.name} no longer has block {height}; use another ledger.")
        return block

    async def _find_update(self, request: Request) -> tuple[Row, Block, UpdateProof]:
        """Return an update's row, its block and its proof, or answer with status 404."""
        update = read_digest(request.path_params["update"], "An update's id")
        row = self._queries.find_update(update)
        if row is None:
            raise HTTPException(
                404, f"There is no update {update.hex()[:12]} in any block; it may still wait for votes."
            )

        block = await run_in_threadpool(self._require_block, row["height"])
        proof = find_update_proof(block, update)
        if proof is None:
            raise HTTPException(
                404, f"Block {block.height} no longer contains update {update.hex()[:12]}; see the block's page."
            )
        return row, block, proof

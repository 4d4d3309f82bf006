"""Someone who uses Dagster through the proxy."""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from typing import Any

import httpx
from tests.pipelines.test_scheduling import LAUNCH, REPOSITORY
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, wait_until

LOGINS = {name: secrets.token_hex(8) for name in ("MAINTAINER_PASSWORD", "READER_PASSWORD")}

_RUNS = (
    "{ runsOrError { ... on Runs { results { id status repositoryOrigin { repositoryLocationName } } } } }"
)


@dataclass(frozen=True)
class Visitor:
    name: str
    address: str

    def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        options.setdefault("auth", (self.name, LOGINS[f"{self.name.upper()}_PASSWORD"]))
        return httpx.request(
            method, f"http://{self.address}{path}", trust_env=False, timeout=DEADLINE_SECONDS, **options
        )

    def ask(self, query: str, **variables: object) -> Any:
        response = self.request("POST", "/graphql", json={"query": query, "variables": variables})
        assert response.is_success, response.text
        return next(iter(response.json()["data"].values()))

    def launch(self, selection: str) -> Any:
        config = {"ops": {"make": {"config": {"selection": selection}}}}
        selector = REPOSITORY | {"jobName": "bring_up_to_date"}
        return self.ask(LAUNCH, params={"selector": selector, "runConfigData": config})

    def runs(self) -> dict[str, Any]:
        return {run["id"]: run for run in self.ask(_RUNS)["results"]}

    def outcome(self, launched: Any) -> str:
        assert "run" in launched, launched
        run = launched["run"]["runId"]
        return wait_until(
            lambda: {self.runs()[run]["status"]} & {"SUCCESS", "FAILURE"},
            f"run {run} to end",
            seconds=JOB_DEADLINE_SECONDS,
            interval=0.3,
        ).pop()

"""What Helm renders from the chart's values, and what a node makes of it."""

import os
import re
import shutil
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import yaml

from ottla.broker.config import load_settings
from ottla.broker.settings import Settings
from ottla.cli.generate.kubernetes import manifest
from ottla.cli.generate.monitoring import CONFIG
from ottla.client.version import VERSION

from .container import expand
from .control_plane import PROGRAMS, ROOT

pytestmark = pytest.mark.real_system

CHART = ROOT / "charts/ottla"


def helm_template(values: Any, release: str = "ottla", chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    command = [PROGRAMS / "helm", "template", release, chart, "--values", "-"]
    environment = {"KUBECONFIG": os.devnull}
    return subprocess.run(command, input=yaml.safe_dump(values), env=environment, capture_output=True, text=True)


def objects_of(text: str) -> dict[str, Any]:
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(text)}


def rendered(release: str = "ottla", **values: Any) -> dict[str, Any]:
    done = helm_template(values, release)
    assert done.returncode == 0, done.stderr
    return objects_of(done.stdout)


def pod_of(release: str = "ottla", **values: Any) -> Any:
    return rendered(release, **values)[f"StatefulSet/{release}"]["spec"]["template"]["spec"]


def settings_of(pod: Any) -> Settings:
    words = [expand(word, {"POD_NAME": "pod-1", "POD_NAMESPACE": "shop"}) for word in pod["containers"][0]["command"]]
    options = [(option[2:], value) for option, value in pairwise(words) if option.startswith("--")]
    return load_settings(dict(value.split("=", 1) if name == "set" else (name, value) for name, value in options))


def test_the_generated_manifest_equals_the_defaults() -> None:
    assert rendered() == objects_of(manifest(3, None))
    for count in (1, 5):
        objects = rendered(replicas=count, image="r:5000/o:1")
        del objects["StatefulSet/ottla"]["metadata"]["annotations"]  # only Helm reads them
        assert objects == objects_of(manifest(count, "r:5000/o:1"))
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["version"] == VERSION


@pytest.mark.parametrize(
    ("limit", "budget"),
    [("512Mi", 64 << 20), ("1.5Gi", 192 << 20), ("8G", 10**9), ("8e9", 10**9), (1 << 33, 1 << 30), (None, 256 << 20)],
)
def test_the_memory_budget_follows_the_limit(limit: object, budget: int) -> None:
    assert settings_of(pod_of(resources={"limits": {"memory": limit}})).inflight_bytes_max == budget


def test_settings_reach_the_node_as_they_are_written() -> None:
    rules = r"RULE:^CN=(.*?),.*$/$1$(POD_NAME)$$/L,DEFAULT"
    given = {"inflight.bytes.max": 10**9, "auto.create.topics.enable": False, "ssl.principal.mapping.rules": rules}
    settings = settings_of(pod_of(settings=given))
    assert {name: getattr(settings, name.replace(".", "_")) for name in given} == given


def test_certificates_have_the_names_of_the_release() -> None:
    settings = settings_of(pod_of("log", tls={"names": ["log.example"]}, clusterDomain="corp"))
    assert settings.tls_names == "log,log.shop,log.shop.svc,log.shop.svc.corp,pod-1.log-nodes.shop.svc.corp,log.example"
    assert settings.advertise == "pod-1.log-nodes.shop.svc"


def test_the_keys_of_the_remote_store_are_mounted_where_the_node_reads_them() -> None:
    store = {"url": "s3://events/ottla", "endpoint": "https://storage.example", "region": "eu-1"}
    pod = pod_of(remote={**store, "secret": "keys"})
    settings = settings_of(pod)
    assert {name: getattr(settings, f"remote_storage_{name}") for name in store} == store
    (volume,) = (volume["name"] for volume in pod["volumes"] if volume.get("secret", {}).get("secretName") == "keys")
    (mount,) = (mount for mount in pod["containers"][0]["volumeMounts"] if mount["name"] == volume)
    assert settings.remote_storage_key_file == f"{mount['mountPath']}/credentials"


def test_prometheus_gets_the_jobs_that_the_alerts_expect() -> None:
    endpoints = rendered(prometheus={"enabled": True, "secret": "s"})["PodMonitor/ottla"]["spec"]["podMetricsEndpoints"]
    jobs = {job["job_name"]: job.get("metrics_path", "/metrics") for job in yaml.safe_load(CONFIG)["scrape_configs"]}
    assert {endpoint["relabelings"][0]["replacement"]: endpoint["path"] for endpoint in endpoints} == jobs
    assert {endpoint["tlsConfig"]["serverName"] for endpoint in endpoints} == {"ottla"}


def test_only_an_installation_founds_a_secured_cluster() -> None:
    assert settings_of(pod_of()).admin_password_file == "/etc/ottla/admin.password"
    assert settings_of(pod_of(settings={"insecure": True})).admin_password_file is None
    command = [PROGRAMS / "helm", "template", "ottla", CHART, "--is-upgrade"]
    upgraded = subprocess.check_output(command, env={"KUBECONFIG": os.devnull}, text=True)
    assert "admin" not in upgraded
    assert "secured" not in upgraded
    endpoints = rendered(prometheus={"enabled": True})["PodMonitor/ottla"]["spec"]["podMetricsEndpoints"]
    assert {each["authorization"]["credentials"]["name"] for each in endpoints} == {"ottla-prometheus"}


def test_scaling_does_not_change_the_pods() -> None:
    external = {"domain": "example.com"}
    assert pod_of(replicas=3, external=external) == pod_of(replicas=12, external=external)


def test_values_for_kubernetes_are_passed_on() -> None:
    fields = {"nodeSelector": {"a": "1"}, "tolerations": [{"key": "b"}], "imagePullSecrets": [{"name": "c"}]}
    fields |= {"serviceAccountName": "own", "priorityClassName": "high"}
    volume, mount = {"name": "more", "emptyDir": {}}, {"name": "more", "mountPath": "/more"}
    pod = pod_of(**fields, antiAffinity=False, extraVolumes=[volume], extraVolumeMounts=[mount])
    assert {name: pod[name] for name in fields} == fields
    assert (pod.get("affinity"), pod["volumes"][-1], pod["containers"][0]["volumeMounts"][-1]) == (None, volume, mount)
    (claim,) = rendered(storage={"className": "fast"})["StatefulSet/ottla"]["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["storageClassName"] == "fast"


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicaCount": 5}, "replicaCount"),
        ({"storage": {"class": "fast"}}, "'class'"),
        ({"replicas": 0}, "replicas"),
        ({"resources": {"limits": {"memory": "2048m"}}}, "at least 512Mi"),
        ({"secret": {"previous": "ottla"}}, "two different Secrets"),
        ({"settings": {"secret.file": "/key"}}, "the chart controls"),
        ({"settings": {"num": {"partitions": 3}}}, "escape its dots"),
        ({"external": {"domain": "192.0.2.1"}}, "a DNS domain"),
        ({"external": {"domain": "https://example.com"}}, "a DNS domain"),
        ({"podLabels": {"app": "shop"}}, "the chart controls"),
        ({"imagePullSecrets": ["registry"]}, "imagePullSecrets"),
    ],
)
def test_wrong_values_are_refused(values: Any, message: str) -> None:
    done = helm_template(values)
    assert done.returncode
    assert message in done.stderr


def test_the_reference_has_every_value() -> None:
    names = set()
    for name, value in yaml.safe_load((CHART / "values.yaml").read_text()).items():
        names |= {f"{name}.{key}" for key in value} if value and isinstance(value, dict) else {name}
    cells = re.findall(r"^\| (`.*?) \|", (ROOT / "docs/reference/helm.md").read_text(), re.MULTILINE)
    assert set(re.findall(r"`(.*?)`", "".join(cells))) == names


def test_labels_and_annotations_are_strings() -> None:
    given, strings = {"internal": True, "port": 7080, "a": "b"}, {"internal": "true", "port": "7080", "a": "b"}
    objects = rendered(
        podAnnotations=given,
        podLabels=given,
        nodeSelector=given,
        external={"domain": "example.com", "annotations": given},
        prometheus={"enabled": True, "labels": given},
    )
    pod = objects["StatefulSet/ottla"]["spec"]["template"]
    assert pod["metadata"]["annotations"] == pod["spec"]["nodeSelector"] == strings
    assert pod["metadata"]["labels"] == {"app": "ottla", **strings}
    assert objects["PodMonitor/ottla"]["metadata"]["labels"] == strings
    assert objects["Service/ottla-0-external"]["metadata"]["annotations"].items() > strings.items()
    assert "each dot" in helm_template({"podAnnotations": {"prometheus": {"io/scrape": True}}}).stderr


def test_an_unknown_unit_of_memory_is_explained() -> None:
    assert "with a unit" in helm_template({"resources": {"limits": {"memory": "2GB"}}}).stderr


@pytest.mark.parametrize("release", ["my.log", "1log", "a" * 53])
def test_a_release_name_that_kubernetes_cannot_use_is_refused(release: str) -> None:
    assert "must begin with a letter" in helm_template({}, release).stderr


def test_the_values_of_a_parent_chart_are_accepted() -> None:
    assert helm_template({"enabled": True, "global": {"a": 1}}).returncode == 0


@pytest.mark.parametrize(("user", "expected"), [(1000680000, 1000680000), ("auto", None)])
def test_the_user_can_be_chosen(user: object, expected: int | None) -> None:
    context = pod_of(userId=user)["securityContext"]
    assert {context.get(name) for name in ("runAsUser", "runAsGroup", "fsGroup")} == {expected}


@pytest.mark.parametrize(
    ("before", "after", "refusal"),
    [
        ({"replicas": 4}, {}, "from 4 to 3"),
        ({"replicas": 5}, {"decommissioned": "ottla-4"}, "from 5 to 3"),
        ({"replicas": 4}, {"decommissioned": "ottla-3"}, ""),
        ({"external": {"sourceRanges": ["192.0.2.0/24"]}}, {}, "unsets external.sourceRanges."),
        ({"image": "a", "settings": {"a.b": False}}, {"confirmRevision": 2}, "unsets image, settings.a.b."),
        ({"image": "a", "replicas": 5}, {"confirmRevision": 1}, ""),
        ({"image": "a", "secret": {"previous": "old"}}, {"image": "b", "replicas": 5}, ""),
    ],
)
def test_an_upgrade_drops_no_value_or_pod_by_mistake(before: Any, after: Any, refusal: str, tmp_path: Path) -> None:
    # `helm template` has no API server, so a copy of the chart reads the installed StatefulSet from a file.
    chart = shutil.copytree(CHART, tmp_path / "chart")
    (chart / "installed").write_text(yaml.safe_dump(rendered(**before)["StatefulSet/ottla"]))
    checks = chart / "templates/_upgrade.tpl"
    checks.write_text(re.sub(r"lookup [^}]*", '.Files.Get "installed" | fromYaml ', checks.read_text()))
    done = helm_template(after, chart=chart)
    assert bool(done.returncode) == bool(refusal), done.stderr
    assert refusal in done.stderr

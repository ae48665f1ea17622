//! The chart without a cluster.

// needs: helm promtool

use anyhow::Result;

use super::{TOOLS, shell};

#[test]
fn chart_passes_its_lint_and_refuses_wrong_values() -> Result<()> {
    if !std::path::Path::new(TOOLS).exists() {
        return howdah_tests::skip("Helm is not installed; run tools/needs helm promtool");
    }
    let it = shell("chart")?;
    it.run(r#"for file in "$CHART"/{values,examples/*}.yaml; do helm lint --strict --kube-version 1.29.0 "$CHART" -f "$file"; done"#)?;
    it.expect("helm show chart \"$CHART\"", &format!("\nversion: {}", env!("CARGO_PKG_VERSION")))?;
    for (values, cause) in [
        ("instances=2", "without a witness"),
        ("instances=0", "instances"),
        ("instnaces=3", "instnaces"),
        ("storage.size=10", "storage/size"),
        ("rbac.create=false", "set app.existingSecret"),
        ("instances=1,settings.synchronous_mode_strict=true", "more standbys than exist"),
        (
            "resources.limits.memory=1Gi,settings.postgresql.parameters.shared_buffers=1GB",
            "does not fit",
        ),
        ("site.name=dr,site.joins=first", "site.peers"),
        ("standbyOf.hosts={a}", "needs user and existingSecret"),
        ("app.owner=postgres", "manages the role postgres"),
        ("roles.a_b.login=true,roles.A-b.login=true", "would share a Secret"),
        ("backup.destinationPath=s3://a", "s3Credentials"),
        ("monitoring.rules.enabled=true,monitoring.rules.overrides.None.for=1m", "no alert None"),
    ] {
        it.expect(&format!("! helm template pg \"$CHART\" --set {values} 2>&1"), cause)?;
    }
    for (values, part) in [
        ("instances=3", r#""whenUnsatisfiable":"DoNotSchedule""#),
        ("instances=1", r#""synchronous_mode": "quorum""#),
        (
            "backup.destinationPath=/a,backup.retentionPolicy=9d,backup.second.destinationPath=false",
            r#""retention_policy": "9d""#,
        ),
        ("backup.destinationPath=false", "kind: StatefulSet"),
        ("spread.requireZones=true", r#""minDomains":3"#),
        ("spread.requireNodes=true", r#""minDomains":3"#),
        ("storage.size=20Gi,storage.initialSize=5Gi", "storage: 5Gi"),
        ("primaryUpdateStrategy=standbysFirst", "pg-update-"),
        ("resources.limits.cpu=1", r#""failover_after": "3s""#),
        ("service.overrides.rw.type=LoadBalancer", "type: LoadBalancer"),
        ("site.peers={dr-1.db}", "howdah/writes"),
        ("standbyOf.hosts={a},standbyOf.user=b,standbyOf.existingSecret=c", r#""host": "a""#),
        ("fullnameOverride=db", r#"name: "db-rw""#),
        ("superuser.remoteLogin=false", "host all postgres all reject"),
    ] {
        it.expect(&format!("helm template pg \"$CHART\" --set {values}"), part)?;
    }
    it.run(r#"! helm template pg "$CHART" | grep -E 'minDomains|podAntiAffinity'"#)?;
    it.expect(
        r#"helm template pg "$CHART" -f "$CHART/examples/production.yaml""#,
        "podAntiAffinity",
    )?;
    // The manual's examples are values, except for the part of an application's pod.
    it.run(
        r#"awk '/^```/ { file = /yaml/ ? "manual-" NR ".yaml" : ""; next } file { print >file }' "$CHECKOUT/docs/kubernetes.md"
        for file in manual-*.yaml; do grep -q '^env:' $file || helm template new "$CHART" -f "$CHART/examples/production.yaml" -f $file; done"#,
    )?;
    // A tool that packs the chart can drop links, so the chart has copies.
    it.run(
        r#"cd "$CHART"; [ -z "$(find . -type l)" ]
        for file in rules.yml dashboards/howdah.json; do cmp ../monitoring/$file files/monitoring/$file; done"#,
    )?;
    // The rules of a release work for its own samples only, with its thresholds.
    it.run(
        r#"helm template pg "$CHART" -n db -f "$CHART/examples/small.yaml" -s templates/monitoring.yaml |
            sed -n '/^  groups:/,/^---/s/^  //p' >rules.yml
        cp "$CHECKOUT/tests/kubernetes/rules.test.yml" .; promtool test rules rules.test.yml"#,
    )?;
    it.passed()
}

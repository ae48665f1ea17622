//! The metrics of the proxy.

use howdah_proxy::ListenerStatus;

use super::Page;

/// Name without prefix, type, help text, and value.
type ProxyMetric = (&'static str, &'static str, &'static str, fn(&ListenerStatus) -> u64);

const PROXY_METRICS: [ProxyMetric; 12] = [
    ("connections", "gauge", "Open connections", |port| port.connections as u64),
    ("sessions", "gauge", "Open connections that a server has accepted", |port| {
        port.sessions as u64
    }),
    ("waiting", "gauge", "Open connections that wait for a server", |port| port.waiting as u64),
    ("accepted_total", "counter", "Connections that the proxy has accepted", |port| {
        port.counts.accepted
    }),
    ("sessions_total", "counter", "Connections that a server has accepted", |port| {
        port.counts.begun
    }),
    ("waited_total", "counter", "Connections that had to wait for a server", |port| {
        port.counts.waited
    }),
    ("refused_total", "counter", "Connections that were refused", |port| port.counts.refused),
    (
        "cut_total",
        "counter",
        "Sessions that were reset because their server had stopped being the primary, or had become it",
        |port| port.counts.reset,
    ),
    (
        "repeated_total",
        "counter",
        "Retries after a server temporarily rejected a connection or did not answer",
        |port| port.counts.retried,
    ),
    ("cancels_total", "counter", "Forwarded cancel requests", |port| port.counts.cancels),
    ("received_bytes_total", "counter", "Bytes from clients", |port| port.counts.up),
    ("sent_bytes_total", "counter", "Bytes to clients", |port| port.counts.down),
];

/// The metrics of the proxy, with one sample for each port.
pub(super) fn render(page: &mut Page<'_>, ports: &[ListenerStatus]) {
    for (name, kind, help, value) in PROXY_METRICS {
        let metric = format!("howdah_proxy_{name}");
        page.head(&metric, kind, help);
        for port in ports {
            page.sample(&metric, &[("port", port.kind.name())], value(port) as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_has_a_sample() {
        let port = ListenerStatus {
            kind: howdah_proxy::PortKind::Write,
            address: "127.0.0.1:5000".parse().unwrap(),
            connections: 7,
            sessions: 6,
            waiting: 1,
            counts: howdah_proxy::Counts::default(),
        };
        let mut page = Page { text: String::new(), scope: "demo", name: "n1" };
        render(&mut page, &[port]);
        let sample = "howdah_proxy_connections{scope=\"demo\",name=\"n1\",port=\"read_write\"} 7\n";
        assert!(page.text.contains(sample), "{}", page.text);
    }
}

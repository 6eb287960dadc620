//! One network namespace per node, joined by a router that drops packets on demand. The namespaces
//! end with the process. Linux does the forwarding and queueing, so a partition is silent.

use std::process::Command;

use anyhow::{Context, Result, bail};

/// Set where the test runs in namespaces of its own.
const INSIDE_VARIABLE: &str = "QUORING_NETWORK_INSIDE";

/// Re-executes the calling test in its own network and mount namespaces. Returns true in the inner
/// run.
pub fn enter(test: &str) -> Result<bool> {
    if std::env::var_os(INSIDE_VARIABLE).is_some() {
        return Ok(true);
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--propagation", "private"]);
        command
    };
    let probe = "ip link add probe0 type veth peer name probe1 && mount -t tmpfs none /run/netns";
    std::fs::create_dir_all("/run/netns").ok();
    let probe_result = unshare().args(["sh", "-c", probe]).output();
    let reason = match probe_result {
        Ok(output) if output.status.success() => {
            let status = unshare()
                .arg(std::env::current_exe()?)
                .args(["--exact", test, "--include-ignored", "--nocapture", "--test-threads", "1"])
                .env(INSIDE_VARIABLE, "1")
                .status()?;
            return if status.success() { Ok(false) } else { bail!("{test}: {status}") };
        }
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    bail!("{test} needs root, `unshare` and `ip` for its network namespaces: {reason}")
}

/// Runs a space-separated command line.
pub fn run(command: &str) -> Result<()> {
    let mut args = command.split(' ');
    let output = Command::new(args.next().unwrap_or_default()).args(args).output();
    let output = output.with_context(|| command.to_owned())?;
    if !output.status.success() {
        bail!("{command}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Nodes' networks, numbered from 1; this process is in the router's.
pub struct Network {
    nodes: usize,
    /// The (from, to) pairs whose packets are dropped.
    blocked: Vec<(usize, usize)>,
    throttled: Vec<usize>,
}

impl Network {
    pub fn build(nodes: usize) -> Result<Network> {
        run("mount -t tmpfs none /run/netns")?;
        run("ip link set lo up")?;
        for n in 1..=nodes {
            run(&format!("ip netns add q{n}"))?;
            run(&format!("ip link add v{n} type veth peer name eth0 netns q{n}"))?;
            run(&format!("ip addr add 10.77.{n}.254/24 dev v{n}"))?;
            run(&format!("ip link set v{n} up"))?;
            run(&format!("ip -n q{n} addr add 10.77.{n}.1/24 dev eth0"))?;
            run(&format!("ip -n q{n} link set eth0 up"))?;
            run(&format!("ip -n q{n} link set lo up"))?;
            run(&format!("ip -n q{n} route add default via 10.77.{n}.254"))?;
        }
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        Ok(Network { nodes, blocked: Vec::new(), throttled: Vec::new() })
    }

    pub fn address(node: usize) -> String {
        format!("10.77.{node}.1")
    }

    /// Replaces a node's IP address.
    pub fn move_to(node: usize, address: &str) -> Result<()> {
        run(&format!("ip -n q{node} addr flush dev eth0"))?;
        run(&format!("ip -n q{node} addr add {address}/24 dev eth0"))?;
        run(&format!("ip -n q{node} route add default via 10.77.{node}.254"))
    }

    /// A command that runs `program` in a node's namespace.
    pub fn command(node: usize, program: &std::path::Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &format!("q{node}")]).arg(program);
        command
    }

    /// Drops all packets from one node to another.
    pub fn cut(&mut self, from: usize, to: usize) -> Result<()> {
        if from != to && !self.blocked.contains(&(from, to)) {
            run(&format!("ip rule add {} blackhole", rule_selector(from, to)))?;
            self.blocked.push((from, to));
        }
        Ok(())
    }

    /// Drops a node's outgoing packets (`from`), incoming packets (`to`), or both.
    pub fn isolate(&mut self, node: usize, from: bool, to: bool) -> Result<()> {
        for other in 1..=self.nodes {
            if from {
                self.cut(node, other)?;
            }
            if to {
                self.cut(other, node)?;
            }
        }
        Ok(())
    }

    /// Throttles traffic to a node: packets are delayed by tens of milliseconds, or dropped.
    pub fn slow_down(&mut self, node: usize) -> Result<()> {
        run(&format!("tc qdisc replace dev v{node} root tbf rate 1mbit burst 4k latency 60ms"))?;
        self.throttled.push(node);
        Ok(())
    }

    pub fn heal(&mut self) -> Result<()> {
        for (from, to) in std::mem::take(&mut self.blocked) {
            run(&format!("ip rule del {} blackhole", rule_selector(from, to)))?;
        }
        for node in std::mem::take(&mut self.throttled) {
            run(&format!("tc qdisc del dev v{node} root"))?;
        }
        Ok(())
    }
}

fn rule_selector(from: usize, to: usize) -> String {
    format!("from {} to {}", Network::address(from), Network::address(to))
}

//! Tests that clusters form where names have IPv6 addresses, or those of both families.

use std::fs;

use harness::network::{Network, enter, run};
use harness::server::binary;
use harness::site::Site;
use harness::{Server, encryption};

use super::plan::{PROFILE, plan};

/// Gives each node an IPv6 address too, and this process a hosts file of its own.
fn build_network(site: &Site) {
    Network::build(3).unwrap();
    fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1").unwrap();
    for n in 1..=3 {
        run(&format!("ip addr add 2001:db8:{n}::2/64 dev v{n} nodad")).unwrap();
        run(&format!("ip -n q{n} addr add 2001:db8:{n}::1/64 dev eth0 nodad")).unwrap();
        run(&format!("ip -n q{n} -6 route add default via 2001:db8:{n}::2")).unwrap();
    }
    let lines = |n| {
        let (v4, v6) = (Network::address(n), format!("2001:db8:{n}::1"));
        format!("{v6} both{n} six{n} pod{n}\n{v4} both{n} pod{n} service{n}\n")
    };
    fs::write(site.path("hosts"), String::from_iter((1..=3).map(lines))).unwrap();
    run(&site.expand("mount --bind @hosts /etc/hosts")).unwrap();
}

fn launch(site: &Site, (case, node): (&str, usize), flags: &str) -> Server {
    let (command, flags) = (Network::command(node, &binary().unwrap()), site.expand(flags));
    let directory = site.path(&format!("{case}{node}/data"));
    Server::launch(command, &directory, &Vec::from_iter(flags.split(' '))).unwrap()
}

#[test]
#[ignore = "needs root"]
fn names_of_any_family_form_a_cluster() {
    if !enter("families::names_of_any_family_form_a_cluster").unwrap() {
        return;
    }
    let _own_key = encryption::exempt("the plan has its own key");
    let site = Site::new().unwrap();
    build_network(&site);
    for case in ["both", "six"] {
        plan(
            &site,
            &format!(
                "{case}1 {case}2 {case}3 --archive @archive-{case} --set shards=1 --set cores=1"
            ),
            true,
        );
        let _nodes = [1, 2, 3].map(|node| {
            site.ctl(&format!("install @plan/{case}{node}.bundle --prefix @{case}{node}"), true);
            launch(&site, (case, node), &format!("--config @{case}{node}/quoring.toml"))
        });
        site.ctl(&format!("{PROFILE} init"), true);
        fs::remove_dir_all(site.path("plan")).unwrap();
    }

    let common = "--cores 1 --port 6379 --requirepass secret --cluster-token secret-token";
    let listed = "--nodes 1=both1:16379,2=both2:16379,3=both3:16379 --node NODE";
    // As in the chart: a pod's own name has both families, and the names in its service have one.
    let chart = "--join service1:16379,service2:16379,service3:16379 --advertise podNODE --auto-init command:true";
    for (case, flags, bind) in
        [("v4-", listed, "0.0.0.0"), ("v6-", listed, "::"), ("chart", chart, "0.0.0.0 -::*")]
    {
        let flags = |node: usize| {
            format!("{common} {flags} --bind {bind}").replace("NODE", &node.to_string())
        };
        let mut nodes = [1, 2, 3].map(|node| launch(&site, (case, node), &flags(node)));
        nodes.iter_mut().for_each(|node| node.await_ready().unwrap());
    }
}

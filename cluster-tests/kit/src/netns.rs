//! Machines with their own network: network namespaces on a bridge, which can be disconnected. Needs root and `ip`.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Namespaces on one bridge. They are removed when the value is dropped.
#[derive(Debug)]
pub struct Network {
    /// The prefix of this network's interface and namespace names, which distinguishes them from those of other tests.
    /// It is short, because an interface name has at most 15 bytes.
    tag: String,
    /// The third byte of the network's addresses.
    subnet: u8,
    /// The machines' addresses.
    addrs: Vec<IpAddr>,
}

/// Files in this folder replace those in `/etc` for a namespace.
const NETNS_ETC_DIR: &str = "/etc/netns";

fn run_ip(arguments: &str) -> io::Result<()> {
    let output = Command::new("ip").args(arguments.split_whitespace()).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("ip {arguments}: {reason}")))
}

impl Network {
    /// Creates a bridge with this many machines.
    ///
    /// # Errors
    /// `ip` does not exist, or is not permitted.
    pub fn new(machines: usize) -> io::Result<Self> {
        // Take the first subnet whose bridge name is free. Bridge names are unique, so concurrent tests get different
        // subnets, even across processes.
        let mut subnet = 2;
        while let Err(error) = run_ip(&format!("link add rd{subnet}br type bridge")) {
            subnet = u8::checked_add(subnet, 1).filter(|_| error.to_string().contains("exists")).ok_or(error)?;
        }
        let mut network = Self { subnet, tag: format!("rd{subnet}"), addrs: Vec::new() };
        network.addrs = (0..machines).map(|at| network.host_addr(10 + at as u8)).collect();

        let bridge = network.bridge_name();
        let own = network.test_process_addr();
        run_ip(&format!("addr add {own}/24 dev {bridge}"))?;
        run_ip(&format!("link set {bridge} up"))?;

        for at in 0..machines {
            let name = network.namespace_name(at);
            let cable = network.bridge_veth_name(at);
            let plug = network.machine_veth_name(at);

            run_ip(&format!("netns add {name}"))?;
            run_ip(&format!("link add {cable} type veth peer name {plug}"))?;
            run_ip(&format!("link set {plug} netns {name}"))?;
            run_ip(&format!("link set {cable} master {bridge}"))?;
            run_ip(&format!("link set {cable} up"))?;

            run_ip(&format!("-n {name} addr add {}/24 dev {plug}", network.addr(at)))?;
            run_ip(&format!("-n {name} link set {plug} up"))?;
            run_ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(network)
    }

    /// A machine's address. This process reaches it through the bridge.
    pub fn addr(&self, machine: usize) -> IpAddr {
        self.addrs[machine]
    }

    /// The address at which the machines reach this process.
    pub fn test_process_addr(&self) -> IpAddr {
        self.host_addr(1)
    }

    /// An address of this network that no machine has.
    pub fn unused_addr(&self) -> IpAddr {
        self.host_addr(250)
    }

    /// Gives a machine another IP address. No node may be running on the machine.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn change_address(&mut self, machine: usize) -> io::Result<()> {
        let name = self.namespace_name(machine);
        let plug = self.machine_veth_name(machine);
        let addr = self.host_addr(100 + machine as u8);
        run_ip(&format!("-n {name} addr del {}/24 dev {plug}", self.addrs[machine]))?;
        run_ip(&format!("-n {name} addr add {addr}/24 dev {plug}"))?;
        self.addrs[machine] = addr;
        Ok(())
    }

    /// Makes a host name resolve to `addrs` on one machine. A running process sees the change only if this function was
    /// also called for that machine before the process started.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_hosts_entry(&self, machine: usize, name: &str, addrs: &[IpAddr]) -> io::Result<()> {
        self.write_etc_file(machine, "hosts", &addrs.iter().map(|addr| format!("{addr} {name}\n")).collect::<String>())
    }

    /// Replaces a file of `/etc` on one machine.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_etc_file(&self, machine: usize, name: &str, text: &str) -> io::Result<()> {
        let etc = self.etc_dir(machine);
        fs::create_dir_all(&etc)?;
        // Overwrite in place: the file is bind-mounted into the namespace, which would not see a replacement.
        fs::write(etc.join(name), text)
    }

    /// Runs a command line on a machine. `DEV` stands for its network device.
    ///
    /// # Errors
    /// The command fails.
    pub fn run(&self, machine: usize, line: &str) -> io::Result<()> {
        run_ip(&format!(
            "netns exec {} {}",
            self.namespace_name(machine),
            line.replace("DEV", &self.machine_veth_name(machine))
        ))
    }

    /// Drops the packets that arrive at a machine and match a condition of `nft`.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn drop_incoming_packets(&self, machine: usize, condition: &str) -> io::Result<()> {
        let chain = "add table inet test; add chain inet test in { type filter hook input priority 0; };";
        self.run(machine, &format!("nft {chain} add rule inet test in {condition} drop"))
    }

    /// Drops a share of the packets from one machine to another. The receiver drops them, so the sender gets no error.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn lose_packets(&self, from: usize, to: usize, percent: u8) -> io::Result<()> {
        self.drop_incoming_packets(to, &format!("ip saddr {} numgen random mod 100 < {percent}", self.addr(from)))
    }

    /// Makes a machine drop no packets any more.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn accept_all_packets(&self, machine: usize) -> io::Result<()> {
        self.run(machine, "nft flush ruleset")
    }

    /// A command that runs `program` in a machine's namespace. It uses exec, so the child's process id is the
    /// program's.
    pub fn command(&self, machine: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace_name(machine)]).arg(program);
        command
    }

    /// Disconnects a machine. Its packets are lost, and connections are not refused.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn pull_cable(&self, machine: usize) -> io::Result<()> {
        run_ip(&format!("link set {} down", self.bridge_veth_name(machine)))
    }

    /// Connects a machine again.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn plug_cable(&self, machine: usize) -> io::Result<()> {
        run_ip(&format!("link set {} up", self.bridge_veth_name(machine)))
    }

    /// Disconnects two machines from each other, but not from the others. Their packets are lost, and connections are
    /// not refused.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn cut_link(&self, left: usize, right: usize) -> io::Result<()> {
        self.run_ip_on_both_ends(left, right, |machine, plug, other| {
            // Map the other machine's IP to a MAC address that nobody has, so that packets to it vanish.
            format!("-n {machine} neigh replace {other} lladdr 02:00:00:00:00:01 dev {plug} nud permanent")
        })
    }

    /// Connects the two machines to each other again.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn restore_link(&self, left: usize, right: usize) -> io::Result<()> {
        self.run_ip_on_both_ends(left, right, |machine, plug, other| {
            format!("-n {machine} neigh del {other} dev {plug}")
        })
    }

    fn run_ip_on_both_ends(
        &self,
        left: usize,
        right: usize,
        line: impl Fn(&str, &str, IpAddr) -> String,
    ) -> io::Result<()> {
        for (from, to) in [(left, right), (right, left)] {
            run_ip(&line(&self.namespace_name(from), &self.machine_veth_name(from), self.addr(to)))?;
        }
        Ok(())
    }

    fn host_addr(&self, number: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 199, self.subnet, number))
    }

    fn bridge_name(&self) -> String {
        format!("{}br", self.tag)
    }

    fn namespace_name(&self, at: usize) -> String {
        format!("{}m{at}", self.tag)
    }

    fn bridge_veth_name(&self, at: usize) -> String {
        format!("{}c{at}", self.tag)
    }

    /// The name of the machine's end of its veth pair.
    fn machine_veth_name(&self, at: usize) -> String {
        format!("{}p{at}", self.tag)
    }

    fn etc_dir(&self, at: usize) -> PathBuf {
        Path::new(NETNS_ETC_DIR).join(self.namespace_name(at))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for at in 0..self.addrs.len() {
            // Ignore errors: some of these may never have been created.
            let _ = run_ip(&format!("link del {}", self.bridge_veth_name(at)));
            let _ = run_ip(&format!("netns del {}", self.namespace_name(at)));
            let _ = fs::remove_dir_all(self.etc_dir(at));
        }
        let _ = run_ip(&format!("link del {}", self.bridge_name()));
    }
}

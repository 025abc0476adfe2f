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
    /// Distinguishes the names of this network from those of other tests. A name has at most 15 bytes.
    tag: String,
    /// The third byte of the network's addresses.
    subnet: u8,
    /// The machines' addresses.
    addrs: Vec<IpAddr>,
}

/// Files in this folder replace those in `/etc` for a namespace.
const ETC: &str = "/etc/netns";

fn ip(arguments: &str) -> io::Result<()> {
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
        while let Err(error) = ip(&format!("link add rd{subnet}br type bridge")) {
            subnet = u8::checked_add(subnet, 1).filter(|_| error.to_string().contains("exists")).ok_or(error)?;
        }
        let mut network = Self { subnet, tag: format!("rd{subnet}"), addrs: Vec::new() };
        network.addrs = (0..machines).map(|at| network.host(10 + at as u8)).collect();
        let (bridge, own) = (network.bridge(), network.own_addr());
        ip(&format!("addr add {own}/24 dev {bridge}"))?;
        ip(&format!("link set {bridge} up"))?;
        for at in 0..machines {
            let (name, cable, plug) = (network.machine(at), network.cable(at), network.plug(at));
            ip(&format!("netns add {name}"))?;
            ip(&format!("link add {cable} type veth peer name {plug}"))?;
            ip(&format!("link set {plug} netns {name}"))?;
            ip(&format!("link set {cable} master {bridge}"))?;
            ip(&format!("link set {cable} up"))?;
            ip(&format!("-n {name} addr add {}/24 dev {plug}", network.addr(at)))?;
            ip(&format!("-n {name} link set {plug} up"))?;
            ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(network)
    }

    /// A machine's address. This process reaches it through the bridge.
    #[must_use]
    pub fn addr(&self, machine: usize) -> IpAddr {
        self.addrs[machine]
    }

    /// The address at which the machines reach this process.
    #[must_use]
    pub fn own_addr(&self) -> IpAddr {
        self.host(1)
    }

    /// An address of this network that no machine has.
    #[must_use]
    pub fn unused_addr(&self) -> IpAddr {
        self.host(250)
    }

    /// Replaces a machine's address. The machine must not have a node.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn renumber(&mut self, machine: usize) -> io::Result<()> {
        let (name, plug, addr) = (self.machine(machine), self.plug(machine), self.host(100 + machine as u8));
        ip(&format!("-n {name} addr del {}/24 dev {plug}", self.addrs[machine]))?;
        ip(&format!("-n {name} addr add {addr}/24 dev {plug}"))?;
        self.addrs[machine] = addr;
        Ok(())
    }

    /// Makes a host name resolve to addresses on one machine. Running processes notice the change if a name was set
    /// before.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_name(&self, machine: usize, name: &str, addrs: &[IpAddr]) -> io::Result<()> {
        self.set_file(machine, "hosts", &addrs.iter().map(|addr| format!("{addr} {name}\n")).collect::<String>())
    }

    /// Replaces a file of `/etc` on one machine.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_file(&self, machine: usize, name: &str, text: &str) -> io::Result<()> {
        let etc = self.etc(machine);
        fs::create_dir_all(&etc)?;
        // Write to the existing file, because the namespace is bound to it.
        fs::write(etc.join(name), text)
    }

    /// Runs a command line on a machine. `DEV` stands for its network device.
    ///
    /// # Errors
    /// The command fails.
    pub fn run(&self, machine: usize, line: &str) -> io::Result<()> {
        ip(&format!("netns exec {} {}", self.machine(machine), line.replace("DEV", &self.plug(machine))))
    }

    /// Drops the packets that arrive at a machine and match a condition of `nft`.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn drop_arriving(&self, machine: usize, condition: &str) -> io::Result<()> {
        let chain = "add table inet test; add chain inet test in { type filter hook input priority 0; };";
        self.run(machine, &format!("nft {chain} add rule inet test in {condition} drop"))
    }

    /// A command that runs `program` in a machine's namespace. It uses exec, so the child's process id is the
    /// program's.
    #[must_use]
    pub fn command(&self, machine: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.machine(machine)]).arg(program);
        command
    }

    /// Disconnects a machine. Its packets are lost, and connections are not refused.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn pull_cable(&self, machine: usize) -> io::Result<()> {
        ip(&format!("link set {} down", self.cable(machine)))
    }

    /// Connects a machine again.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn plug_cable(&self, machine: usize) -> io::Result<()> {
        ip(&format!("link set {} up", self.cable(machine)))
    }

    /// Disconnects two machines from each other, but not from the others. Their packets are lost, and connections are
    /// not refused.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn part(&self, left: usize, right: usize) -> io::Result<()> {
        self.for_both(left, right, |machine, plug, other| {
            // An Ethernet address that no machine has.
            format!("-n {machine} neigh replace {other} lladdr 02:00:00:00:00:01 dev {plug} nud permanent")
        })
    }

    /// Connects the two machines to each other again.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn rejoin(&self, left: usize, right: usize) -> io::Result<()> {
        self.for_both(left, right, |machine, plug, other| format!("-n {machine} neigh del {other} dev {plug}"))
    }

    fn for_both(&self, left: usize, right: usize, line: impl Fn(&str, &str, IpAddr) -> String) -> io::Result<()> {
        for (from, to) in [(left, right), (right, left)] {
            ip(&line(&self.machine(from), &self.plug(from), self.addr(to)))?;
        }
        Ok(())
    }

    fn host(&self, number: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 199, self.subnet, number))
    }

    fn bridge(&self) -> String {
        format!("{}br", self.tag)
    }

    fn machine(&self, at: usize) -> String {
        format!("{}m{at}", self.tag)
    }

    fn cable(&self, at: usize) -> String {
        format!("{}c{at}", self.tag)
    }

    /// The name of the machine's end of its veth pair.
    fn plug(&self, at: usize) -> String {
        format!("{}p{at}", self.tag)
    }

    fn etc(&self, at: usize) -> PathBuf {
        Path::new(ETC).join(self.machine(at))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for at in 0..self.addrs.len() {
            // Ignore errors: some of these may never have been created.
            let _ = ip(&format!("link del {}", self.cable(at)));
            let _ = ip(&format!("netns del {}", self.machine(at)));
            let _ = fs::remove_dir_all(self.etc(at));
        }
        let _ = ip(&format!("link del {}", self.bridge()));
    }
}

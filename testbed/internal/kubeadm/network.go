package kubeadm

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"

	"causeway/testbed/internal/host"
)

const (
	// OutsideAddress belongs to a host on the nodes' subnet, which is also their
	// gateway. No link leads from there to the machine's network.
	OutsideAddress = "172.18.0.1"
	// OutsideName resolves to OutsideAddress on nodes and in pods.
	OutsideName = "www.outside.test"

	// Like kind's, nodes have IPv6 addresses even in an IPv4 cluster.
	ipv6Prefix = "fc00:f853::"
)

func (b *Bed) namespace(name string) string {
	return "causeway-nodes." + b.Name + "." + name
}

// Outside returns a command that runs on the host at OutsideAddress. It sees
// the same files as the workstation.
func (b *Bed) Outside(ctx context.Context, args ...string) *exec.Cmd {
	return b.userCommand(ctx, "outside", args)
}

func (b *Bed) createNetwork(ctx context.Context) error {
	if err := writeFile(b.Path("hosts/outside"), fmt.Sprintln(OutsideAddress, OutsideName, Registry)); err != nil {
		return err
	}
	return addNamespace(ctx, b.namespace("outside"),
		"link add br0 address 02:42:ac:12:00:01 up type bridge",
		"address add "+OutsideAddress+"/16 dev br0",
		"address add "+ipv6Prefix+"1/64 dev br0 nodad")
}

// connect creates a node's network namespace, with kind's settings.
func (n Node) connect(ctx context.Context, address netip.Addr) error {
	outside := n.bed.namespace("outside")
	last := address.As4()[3]
	err := addNamespace(ctx, n.Namespace(),
		// As in Docker, the MAC address follows from the IP address.
		fmt.Sprintf("link add eth0 address 02:42:ac:12:00:%02x up type veth peer node%d netns %s", last, last, outside),
		fmt.Sprintf("address add %s/16 dev eth0", address),
		fmt.Sprintf("address add %s%d/64 dev eth0 nodad", ipv6Prefix, last),
		"route add default via "+OutsideAddress,
		"route add ::/0 via "+ipv6Prefix+"1")
	if err != nil {
		return err
	}
	if err := run(ctx, "ip", "-n", outside, "link", "set", fmt.Sprint("node", last), "master", "br0", "up"); err != nil {
		return err
	}

	return host.InNS(n.Namespace(), func() error {
		for _, name := range []string{"ip_forward", "conf/all/route_localnet", "conf/all/rp_filter", "conf/default/rp_filter"} {
			if err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte("1"), 0); err != nil {
				return err
			}
		}
		return nil
	})
}

// startResolver starts the equivalent of Docker's DNS server, which is in the
// node's network namespace but not in its cgroup. It has no upstream server.
func (n Node) startResolver(ctx context.Context) error {
	dnsmasq := n.bed.debianProgram("usr/sbin/dnsmasq",
		"--keep-in-foreground", "--user=root", "--pid-file=", "--conf-file=/dev/null", "--log-facility=-",
		"--no-resolv", "--no-hosts", "--local=/#/",
		"--hostsdir="+n.bed.Path("hosts"), "--bind-interfaces", "--listen-address=127.0.0.11", "--port=40053")
	cmd := n.bed.command(context.WithoutCancel(ctx), n.Name+"/resolver", enterNetwork(n.Namespace()), dnsmasq)
	return n.bed.startDaemon(cmd)
}

// addNamespace creates a network namespace, and runs commands of ip in it.
func addNamespace(ctx context.Context, name string, commands ...string) error {
	if err := run(ctx, "ip", "netns", "add", name); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "ip", "-n", name, "-batch", "-")
	cmd.Stdin = strings.NewReader("link set lo up\n" + strings.Join(commands, "\n"))
	_, err := Output(cmd)
	return err
}

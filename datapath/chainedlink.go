package datapath

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/internal/podend"
	"causeway/internal/routedump"
)

// FindChainedLink returns the veth that another CNI plugin created between a
// pod and the calling thread's network namespace. It does not modify it.
func FindChainedLink(path, name string) (PodLink, error) {
	pod, inner, err := podend.Open(path, name)
	if err != nil {
		return PodLink{}, err
	}
	defer pod.Close()
	if inner.Type() != "veth" {
		return PodLink{}, fmt.Errorf(
			"%s in %s is a %s and not a veth: chained mode requires a CNI plugin that creates veth pairs",
			name, path, inner.Type())
	}

	host, err := netlink.LinkByIndex(inner.Attrs().ParentIndex)
	if err != nil || host.Type() != "veth" || host.Attrs().ParentIndex != inner.Attrs().Index ||
		!peerInNamespace(host, path) {
		return PodLink{}, fmt.Errorf("the other end of %s in %s is not in the node's network namespace", name, path)
	}

	link := podLinkOf(host)
	link.MAC, link.MTU = inner.Attrs().HardwareAddr.String(), inner.Attrs().MTU
	return link, nil
}

// PodPlace locates a pod's interface.
type PodPlace struct {
	// NetNS is the path of the pod's network namespace, through one of its processes.
	NetNS string
	// Interface is the interface name in that namespace.
	Interface string
	// UID is the pod UID in the process's cgroup path, or empty if it has none.
	UID string
}

// podCgroup matches the name that the kubelet gives a pod's cgroup. With the
// systemd driver, the UID has underscores. That of a static pod has no separators.
var podCgroup = regexp.MustCompile(`pod([0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}|[0-9a-f]{32})`)

// podUID returns the UID of the innermost pod in the contents of /proc/PID/cgroup.
func podUID(cgroups string) string {
	all := podCgroup.FindAllStringSubmatch(cgroups, -1)
	if len(all) == 0 {
		return ""
	}
	return strings.ReplaceAll(all[len(all)-1][1], "_", "-")
}

// FindPods locates the interfaces with the wanted addresses among the pods that
// other CNI plugins connected to the calling thread's network namespace. It
// searches the namespaces of all processes in /proc.
func FindPods(wanted []netip.Addr) (map[netip.Addr]PodPlace, error) {
	paths, err := filepath.Glob("/proc/[0-9]*/ns/net")
	if err != nil {
		return nil, err
	}

	own, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		return nil, fmt.Errorf("finding pods' interfaces: %w", err)
	}

	found := map[netip.Addr]PodPlace{}
	seen := map[string]bool{own: true}
	for _, path := range paths {
		ns, err := os.Readlink(path)
		if err != nil || seen[ns] { // The process exited, or its namespace is done.
			continue
		}
		seen[ns] = true
		for a, name := range addressesIn(path) {
			if !slices.Contains(wanted, a) {
				continue
			}
			if _, err := FindChainedLink(path, name); err == nil {
				cgroups, _ := os.ReadFile(strings.TrimSuffix(path, "ns/net") + "cgroup")
				found[a] = PodPlace{NetNS: path, Interface: name, UID: podUID(string(cgroups))}
			}
		}
	}
	return found, nil
}

// addressesIn maps the addresses in a network namespace to their interface
// names. It returns nil if the namespace is gone.
func addressesIn(path string) map[netip.Addr]string {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil
	}
	defer ns.Close()
	pod, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil
	}
	defer pod.Close()
	links, err := routedump.Retry(pod.LinkList)
	if err != nil {
		return nil
	}

	found := map[netip.Addr]string{}
	for _, link := range links {
		addresses, err := routedump.Retry(func() ([]netlink.Addr, error) { return pod.AddrList(link, netlink.FAMILY_ALL) })
		if err != nil {
			return nil
		}
		for _, address := range addresses {
			if a, ok := netip.AddrFromSlice(address.IP); ok {
				found[a.Unmap()] = link.Attrs().Name
			}
		}
	}
	return found
}

// peerInNamespace reports whether the peer of a veth in the calling thread's
// network namespace is in the namespace at path.
func peerInNamespace(veth netlink.Link, path string) bool {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return false
	}
	defer ns.Close()
	id, err := netlink.GetNetNsIdByFd(int(ns))
	return err == nil && id == veth.Attrs().NetNsID
}

// ChainedLinkExists looks up a veth by its host-side name, regardless of who
// created it. It returns false if there is none.
func ChainedLinkExists(hostLink string) (PodLink, bool, error) {
	host, err := netlink.LinkByName(hostLink)
	if isLinkNotFound(err) {
		return PodLink{}, false, nil
	}
	if err != nil {
		return PodLink{}, false, fmt.Errorf("finding link %s: %w", hostLink, err)
	}
	return podLinkOf(host), host.Type() == "veth", nil
}

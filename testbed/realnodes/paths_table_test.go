package realnodes

import (
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"causeway/testbed/internal/kubeadm"
)

// A caller is a client of the table of paths.
type caller struct {
	// place is that of bed.command.
	place string
	// cluster is empty for the outside host, and app for all but pods.
	cluster, app string
}

// A path leads from a caller to the pod web of the cluster home, or to a server of its node.
type path struct {
	from caller
	home string
	// to names the destination. address is what the caller dials, and subject is what
	// "policy explain" in its entry calls it.
	to, address, subject string
}

const (
	toPod        = "pod IP or alias"
	toL7         = "lb-l7"
	toBalancer   = "load balancer IP"
	toNodeServer = "server of the node"
	// toPeersBalancer is that of the global Service in the cluster peerOf[home].
	toPeersBalancer = "pod behind a peer's load balancer IP"
	toL7Balancer    = "load balancer IP with l7-external"
)

// schemes returns the protocols of a path.
func (p path) schemes() []string {
	if p.to == toL7 || p.to == toL7Balancer {
		return []string{"http"}
	}
	return []string{"http", "udp"}
}

// entry returns the cluster that has the address.
func (p path) entry() string {
	if p.to == toPeersBalancer {
		return peerOf[p.home]
	}
	return p.home
}

// hidesAddress reports whether the backend's policies may not know the client's address, which then
// matches every CIDR of a deny rule.
func (p path) hidesAddress() bool {
	return p.to == toL7Balancer || (p.to == toPeersBalancer && p.from.cluster != "")
}

func (p path) server() string {
	if p.to == toNodeServer {
		return p.home + "/host"
	}
	return p.home + "/web"
}

// lastNode runs a cluster's servers. Its clients are on the first node, apart from the pod near.
func lastNode(b bed, cluster string) kubeadm.Node {
	nodes := b.Nodes(cluster)
	return nodes[len(nodes)-1]
}

// balancerIP returns the IP of a path to the servers of a cluster.
func balancerIP(to string, clusterIndex int) string {
	first := map[string]int{toBalancer: 1, toPeersBalancer: 11, toL7Balancer: 21}[to]
	return fmt.Sprint("198.51.100.", first+clusterIndex)
}

// callersOf returns the clients of a cluster's servers.
func callersOf(b bed, home string) []caller {
	all := []caller{{place: "outside"}, {home + "/near", home, "bad"}}
	for _, c := range b.Clusters {
		all = append(all, caller{c.Name + "/good", c.Name, "good"}, caller{c.Name + "/bad", c.Name, "bad"})
		if c.Name != home {
			all = append(all, caller{place: c.Name + "-1", cluster: c.Name})
		}
	}
	return all
}

// knownAs returns the IP by which each cluster knows the pod web of home.
func knownAs(b bed, home string) map[string]string {
	ips := map[string]string{home: addresses(b)[home+"/web"]}
	for i, c := range b.Clusters {
		if c.Name == home {
			continue
		}

		url := fmt.Sprint("http://10.96.0.4", i)
		b.awaitServers(home+"/web", url, c.Name+"/web")
		results, err := b.probe(home+"/web", url)
		b.must(err)
		_, ips[c.Name], _ = strings.Cut(results[0], " ")
	}
	return ips
}

// pathsTo returns a path from each caller to each of a cluster's destinations that it has a route to.
func pathsTo(b bed, home string) (all []path) {
	index := slices.IndexFunc(b.Clusters, func(c kubeadm.Cluster) bool { return c.Name == home })
	first := b.Node(home + "-1").Address().String()
	last := lastNode(b, home).Address().String()
	podIPs := knownAs(b, home)

	for _, from := range callersOf(b, home) {
		add := func(to, address, subject string) { all = append(all, path{from, home, to, address, subject}) }
		for to, address := range map[string]string{
			"node port, local backend": last + ":30001", "node port, remote backend": first + ":30001",
			"host port": last + ":80", toBalancer: balancerIP(toBalancer, index) + ":80", toNodeServer: last + ":8080",
		} {
			add(to, address, address)
		}

		// A cluster's own nodes balance these IPs like cluster IPs.
		for to, entry := range map[string]string{toPeersBalancer: peerOf[home], toL7Balancer: home} {
			if address := balancerIP(to, index) + ":80"; from.cluster != entry {
				add(to, address, address)
			}
		}

		if from.cluster != "" {
			add(toPod, podIPs[from.cluster]+":8080", "web:8080")
			add("global cluster IP", fmt.Sprintf("10.96.0.4%d:80", index), "service/l4-"+home+":80")
			add(toL7, fmt.Sprintf("10.96.0.7%d:80", index), "service/l7-"+home+":80")
		}
		if from.cluster == home {
			add("local cluster IP", "10.96.0.20:80", "service/web:80")
		}
	}
	return all
}

// A pathCell is one protocol on a path.
type pathCell struct {
	path
	scheme string
}

func (c pathCell) String() string {
	return fmt.Sprintf("%s to %s's %s (%s)", c.from.place, c.home, c.to, c.scheme)
}

// measurePaths has all callers request their paths at once.
func measurePaths(b bed, paths []path) map[pathCell]string {
	byPlace := map[string][]pathCell{}
	for _, p := range paths {
		for _, scheme := range p.schemes() {
			byPlace[p.from.place] = append(byPlace[p.from.place], pathCell{p, scheme})
		}
	}

	var mu sync.Mutex
	var callers errgroup.Group
	all := map[pathCell]string{}
	for place, cells := range byPlace {
		var urls []string
		for _, c := range cells {
			urls = append(urls, c.scheme+"://"+c.address+"#"+c.label())
		}

		callers.Go(func() error {
			results, err := b.probe(place, urls...)
			mu.Lock()
			defer mu.Unlock()
			for i, result := range results {
				all[cells[i]] = result
			}
			return err
		})
	}
	b.must(callers.Wait())
	return all
}

// wrongCells returns an error that lists the cells that pass although they are denied, or fail
// although they are not.
func wrongCells(results map[pathCell]string, denies func(path) bool) error {
	var lines []string
	for c, result := range results {
		switch denied := denies(c.path); {
		case denied && !strings.HasPrefix(result, "failed"):
			lines = append(lines, fmt.Sprintf("%s is denied, but got %q", c, result))
		case !denied && !strings.HasPrefix(result, c.server()+" "):
			lines = append(lines, fmt.Sprintf("%s is allowed, but got %q", c, result))
		}
	}

	if len(lines) == 0 {
		return nil
	}
	slices.Sort(lines)
	return fmt.Errorf("%d of %d cells are wrong:\n%s", len(lines), len(results), strings.Join(lines, "\n"))
}

// explain returns whether "policy explain" allows a path, and its output.
func (p path) explain(b bed) (allowed bool, output string, err error) {
	from := kubeadm.OutsideAddress
	switch cluster, pod, isPod := strings.Cut(p.from.place, "/"); {
	case isPod:
		from = cluster + "/default/" + pod
	case p.from.cluster != "":
		from = "node/" + p.from.cluster + "/" + p.from.place
	}

	out, err := b.command("workstation", "clustermesh", "policy", "explain", from, p.subject, "--context", p.entry()).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 && strings.Contains(string(out), "denied") {
		return false, string(out), nil
	} else if err != nil {
		return false, "", fmt.Errorf("policy explain %s %s in %s: %w\n%s", from, p.subject, p.entry(), err, out)
	}
	return true, string(out), nil
}

// wantExplained checks that "policy explain" has the table's verdicts.
func wantExplained(b bed, paths []path, denies func(path) bool) {
	var mu sync.Mutex
	var questions errgroup.Group
	questions.SetLimit(4)
	wrong := map[string]string{}
	for _, p := range paths {
		questions.Go(func() error {
			allowed, output, err := p.explain(b)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				wrong[pathCell{p, "http"}.String()] = err.Error()
			} else if allowed == denies(p) {
				wrong[pathCell{p, "http"}.String()] = output
			}
			return nil
		})
	}
	b.must(questions.Wait())

	for _, name := range slices.Sorted(maps.Keys(wrong)) {
		b.t.Errorf("policy explain is wrong about %s:\n%s", name, wrong[name])
	}
}

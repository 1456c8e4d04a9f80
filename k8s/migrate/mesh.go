package migrate

import (
	"cmp"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/cilium"
	"causeway/internal/validate"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
	"causeway/k8s/precheck"
	"causeway/lb"
)

// peerSecrets have an etcd configuration for each peer. With KVStoreMesh, only the
// second has their addresses.
var peerSecrets = []string{"cilium-clustermesh", "cilium-kvstoremesh"}

func (c *check) meshed() bool { return c.mesh.name != "" }

func checkMesh(c *check) {
	for _, id := range []string{"clustermesh.useAPIServer", "clustermesh-enable-mcs-api"} {
		if c.cilium.On(id) {
			c.mesh = cmp.Or(c.mesh, c.setting(id))
		}
	}
	for _, o := range c.all("Service", "Secret") {
		if o.Kind == "Secret" {
			c.readPeers(o)
		} else if o.Metadata.Name == cilium.MeshService {
			c.mesh = cmp.Or(c.mesh, o.subject())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(c.cilium.Clusters)) {
		if peer := c.cilium.Clusters[name]; peer["enabled"] != false && (c.meshed() || c.cilium.On("clustermesh.config.enabled")) {
			hosts := cmp.Or(settings.Text(peer["ips"]), settings.Text(peer["address"]))
			c.addPeer(c.setting("clustermesh.config.enabled"), name, hosts, settings.Text(peer["port"]))
		}
	}
	if c.fromFiles && !c.meshed() {
		c.inferMesh()
	}

	c.Meshed = c.meshed()
	c.Mesh = Mesh{Cluster: c.cilium.Get("cluster-name"), Peers: slices.Sorted(maps.Keys(c.peers))}
	if id := "clustermesh-enable-mcs-api"; c.cilium.On(id) {
		c.Alongside.add(differs, c.setting(id), `"clustermesh migrate mesh" hands over the ServiceImports, which get new IPs. `+
			"Their CRD must serve v1beta1. "+stopInOperator(id))
	}
	if id := "clustermesh-enable-endpoint-sync"; c.cilium.On(id) && c.meshed() {
		c.Alongside.add(differs, c.setting(id), stopInOperator(id))
	}
	if c.meshed() {
		c.Alongside.add(works, c.mesh, `Causeway starts in standby. Take over the traffic with "clustermesh migrate mesh"`)
		c.Replace.add(differs, c.mesh, "Causeway cannot peer with ClusterMesh: move clusters that depend on each other together")
		c.writePeerings()
	}
}

// stopInOperator says how to stop a controller without withdrawing the cluster's exports,
// which the chart's own value would do.
func stopInOperator(id string) string {
	return "Before --finish, add --" + id + "=false to Cilium's operator.extraArgs in every cluster"
}

// inferMesh finds a mesh that Cilium's CLI has enabled, which leaves no value in the files.
func (c *check) inferMesh() {
	const id = "cluster-id"
	if c.cilium.On("clustermesh.config.enabled") && c.cilium.Changed(id) {
		c.mesh = c.setting("clustermesh.config.enabled")
	}
	if c.meshed() || !c.cilium.Changed(id) {
		return
	}

	for _, o := range c.all("Service") {
		if given, _ := lb.NormalizeAnnotations(o.Metadata.Annotations); strings.EqualFold(given[lb.AnnotationGlobal], "true") {
			c.mesh = c.setting(id)
			c.mesh.name += " with the global " + o.id().String()
			return
		}
	}
	c.Notes = append(c.Notes, c.setting(id).name+` suggests a ClusterMesh, but the input has no global Service. If `+
		`"cilium clustermesh enable" was run, pass --set clustermesh.useAPIServer=true`)
}

func (c *check) readPeers(o *object) {
	var s corev1.Secret
	c.decode(o, &s)
	entries := map[string]string{}
	for name, text := range s.Data {
		entries[name] = string(text)
	}
	maps.Copy(entries, s.StringData)
	for name, text := range entries {
		var config tree
		_ = yaml.Unmarshal([]byte(text), &config) // Other entries are keys and certificates.
		for _, endpoint := range at[[]any](config, "endpoints") {
			u, _ := url.Parse(settings.Text(endpoint))
			u = cmp.Or(u, &url.URL{})
			hosts := u.Hostname()
			for _, alias := range at[[]any](config, "cilium-host-aliases") {
				hosts = settings.Text(at[any](alias, "ips"))
			}
			c.addPeer(o.subject(), name, hosts, u.Port())
		}
	}
}

var hostPattern = regexp.MustCompile(`^[A-Za-z0-9.:-]+$`)

// addPeer keeps the addresses of a peer's API server only at a node port. Others are
// a load balancer's, which does not lead to Causeway.
func (c *check) addPeer(of subject, name, hosts, port string) {
	const firstNodePort, maxEndpoints = 30000, 8
	if name == c.cilium.Get("cluster-name") {
		return
	}
	if err := validate.Name("the peer", name); err != nil && !placeholder.In(name) {
		c.fail(subject{source: of.source}, err.Error())
		return
	}
	number, _ := strconv.Atoi(port)
	known := c.peers[name]
	for host := range strings.FieldsSeq(hosts) {
		isHost := hostPattern.MatchString(host) || (placeholder.In(host) && !placeholder.IsStatement(host))
		if number >= firstNodePort && isHost && !strings.HasSuffix(host, ".mesh.cilium.io") &&
			len(known) < maxEndpoints && !slices.Contains(known, host) {
			known = append(known, host)
		}
	}
	c.mesh = cmp.Or(c.mesh, of)
	c.peers[name] = known
}

// scope returns the global namespaces, or nil if that is the default.
func (c *check) scope() []string {
	const id = "clustermesh-default-global-namespace"
	if c.cilium.On(id) {
		return nil
	}
	names := []string{}
	for _, o := range c.all("Namespace") {
		if strings.EqualFold(o.Metadata.Annotations["clustermesh.cilium.io/global"], "true") {
			names = append(names, o.Metadata.Name)
		}
	}
	about := c.setting(id)
	about.peering = true
	c.both(differs, about, "Each Peering must list the global namespaces in export and import. The input has "+
		cmp.Or(strings.Join(names, ", "), "none"))
	return names
}

func (c *check) writePeerings() {
	var all []tree
	scope := c.scope()
	c.Mesh.Namespaces = scope
	for _, name := range slices.Sorted(maps.Keys(c.peers)) {
		spec := tree{"secretRef": tree{"name": "peering-" + name}}
		if scope != nil {
			spec["export"], spec["import"] = scope, scope
		}
		if hosts := c.peers[name]; hosts != nil {
			spec["endpoints"] = hosts
		} else {
			c.both(differs, subject{name: "Peering " + name, peering: true},
				"The input has no address of that cluster's nodes: set spec.endpoints")
		}
		all = append(all, tree{"apiVersion": "causeway.io/v1", "kind": "Peering", "metadata": tree{"name": name}, "spec": spec})
	}
	if all == nil {
		c.Notes = append(c.Notes, `The input names no peer: write the Peerings with "clustermesh connect --dry-run"`)
		return
	}
	text := "# Create each Secret in Causeway's namespace. Its key sharedSecret must have the same\n" +
		"# value in both clusters, such as the output of: openssl rand -base64 32\n" + precheck.Manifests(all...)
	c.Alongside.Files[Peerings], c.Replace.Files[Peerings] = text, text
}

package migrate

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"causeway/internal/installopt"
	"causeway/k8s/migrate/internal/settings"
	"causeway/lb"
	"causeway/lb/routing"
)

// checkHandover finds what "migrate mesh" would change, or must wait for.
func checkHandover(c *check) {
	c.Mesh.Nodes, c.Mesh.Encrypted = len(c.nodes), c.encryptedBy() != ""
	if !c.meshed() {
		return
	}
	global := map[string]bool{}
	for _, o := range c.all("Service") {
		if given, _ := lb.NormalizeAnnotations(o.Metadata.Annotations); !strings.EqualFold(given[lb.AnnotationGlobal], "true") {
			continue
		}
		global[o.Metadata.Namespace+"/"+o.Metadata.Name] = true
		if kind := at[string](o.fields(), "spec.type"); !c.replacesKubeProxy() && (kind == "NodePort" || kind == "LoadBalancer") {
			c.Alongside.add(differs, o.subject(), "kube-proxy gives its external clients and hosts only local backends. "+
				"After the takeover they get remote ones too, whose policies must allow them")
		}
	}
	// Cilium generates one of these for each of its Ingresses and Gateways.
	for _, o := range c.all(routing.KindEnvoyConfig, routing.KindClusterwideEnvoyConfig) {
		if slices.ContainsFunc(at[[]any](o.fields(), "spec.backendServices"), func(s any) bool {
			return global[cmp.Or(at[string](s, "namespace"), o.Metadata.Namespace, "default")+"/"+at[string](s, "name")]
		}) {
			c.Mesh.Proxies = append(c.Mesh.Proxies, o.id().String())
			c.Alongside.add(differs, o.subject(), "Cilium's Envoy needs ClusterMesh for its remote backends: "+
				`move the routes to Causeway's gateway before "migrate mesh --finish"`)
		}
	}
	if id := "bpf-lb-sock-hostns-only"; c.cilium.On(id) && len(global) > 0 {
		c.Alongside.add(differs, c.setting(id), "With BPF host routing, a UDP client that reuses a port within "+
			`3 minutes of "migrate mesh --undo" can lose replies`)
	}
}

// installFlags returns the flags of "install" that equal Helm values, as --NAME=VALUE.
func installFlags(prefix string, values tree) (flags []string) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if inner, ok := values[key].(tree); ok {
			flags = append(flags, installFlags(prefix+key+".", inner)...)
		} else if flag := installopt.ByValue(prefix + key).Flag; flag != "" && prefix != "apiServer." {
			// The CLI finds the API server itself.
			list := strings.Fields(strings.Trim(settings.Text(values[key]), "[]"))
			flags = append(flags, "--"+flag+"="+strings.Join(list, ","))
		}
	}
	return flags
}

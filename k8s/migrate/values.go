package migrate

import (
	"cmp"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/cilium"
	"causeway/internal/installopt"
	"causeway/internal/ports"
	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/precheck"
)

// values builds Helm values for Causeway's chart.
type values struct {
	*check
	tree tree
}

func (v values) putIf(applies bool, name string, value any) {
	if applies {
		put(v.tree, name, value)
	}
}

// putText copies a setting that is not the default, if the chart accepts it.
func (v values) putText(id, name, pattern string) {
	text := path.Clean(strings.Trim(v.cilium.Get(id), "[]"))
	if !v.cilium.Changed(id) {
		return
	}
	if placeholder.In(text) || regexp.MustCompile("^("+pattern+")$").MatchString(text) {
		put(v.tree, name, text)
	} else {
		v.both(differs, v.setting(id), "Causeway's "+name+" does not accept it: set another value")
	}
}

// carry copies a setting that is a placeholder, and reports whether it is one.
func (v values) carry(id, name string) bool {
	text := v.cilium.Get(id)
	v.putIf(placeholder.In(text), name, text)
	return placeholder.In(text)
}

// putNumber copies a setting that is between 1 and a limit.
func (v values) putNumber(id, name string, limit int) {
	if number := v.cilium.Number(id); !v.carry(id, name) {
		v.putIf(number > 0 && number <= limit, name, number)
	}
}

// putSwitch copies a setting that is not the default.
func (v values) putSwitch(id, name string) {
	if !v.carry(id, name) {
		v.putIf(v.cilium.Changed(id), name, v.cilium.On(id))
	}
}

func (c *check) writeValues() {
	alongside := c.alongsideValues()
	replace := c.replaceValues()
	c.Mesh.InstallFlags = installFlags("", alongside)
	c.Alongside.Files[AlongsideValues] = valuesFile(c.Alongside, alongside)
	c.Replace.Files[ReplaceValues] = valuesFile(c.Replace, replace)
}

// valuesFile says in comments where the values protect less than the defaults, or than
// Cilium, for whoever has the file without the report.
func valuesFile(p *Plan, values tree) string {
	comments := []string{"Values for Causeway's chart, translated from Cilium's. Also set image."}
	body := precheck.Manifests(values)
	if placeholder.In(body) {
		comments = append(comments, "It has the placeholders of the input: fill them in.")
	}

	if values["encryption"] == "off" {
		comments = append(comments, "WARNING: "+unencryptedMesh+".")
	}
	if at[string](values, "policy.mode") == "never" || at[bool](values, "policy.audit") {
		comments = append(comments, "WARNING: "+unenforcedPolicies+".")
	}
	for _, f := range p.Findings {
		comment := "WARNING: " + strings.Join(strings.Fields(f.Subject+": "+f.Message), " ") + "."
		if f.Verdict.Rank() >= exposed.Rank() && !slices.Contains(comments, comment) {
			comments = append(comments, comment)
		}
	}
	return "# " + strings.Join(comments, "\n# ") + "\n" + body
}

const (
	unencryptedMesh    = "Traffic between clusters stays unencrypted, as in ClusterMesh. To use WireGuard, remove encryption from the values"
	unenforcedPolicies = "Policies are not enforced, as in Cilium. To enforce them, remove policy from the values"
)

// encryptedBy returns the setting that enables Cilium's encryption, or "".
func (c *check) encryptedBy() string {
	for _, id := range []string{"enable-wireguard", "enable-ipsec", "enable-ztunnel"} {
		if c.cilium.On(id) || slices.Contains(c.onSomeNodes, id) {
			return id
		}
	}
	return ""
}

// mustEncrypt reports whether pods' traffic between nodes is protected today.
func (c *check) mustEncrypt() bool { return c.encryptedBy() != "" || c.needsEncryption }

func (c *check) commonValues() values {
	s := &c.cilium
	v := values{c, tree{"clusterName": "default", "mode": "chained", "encryption": "inter-cluster"}}
	v.putText("cluster-name", "clusterName", installopt.LabelPattern)
	if !s.Changed("cluster-name") {
		c.both(works, c.setting("cluster-name"), "Give each cluster its own clusterName. It cannot change later")
	}
	v.putNumber("cluster-id", "clusterID", 255)

	// Only traffic that already passes between the clusters in plain text may stay so.
	if c.meshed() && !c.mustEncrypt() && (c.hasValues || c.hasConfig) {
		v.tree["encryption"] = "off"
		c.both(works, subject{name: "Encryption"}, unencryptedMesh)
	}

	if s.Given("k8sServiceHost") && s.Get("k8sServiceHost") != "auto" {
		v.putText("k8sServiceHost", "apiServer.host", hostPattern.String())
		v.putNumber("k8sServicePort", "apiServer.port", math.MaxUint16)
	} else if c.mayLackKubeProxy() && c.otherPlugin() == "" {
		c.Replace.add(differs, c.kubeProxySetting(), "Without kube-proxy, set apiServer.host in the values")
	}
	v.putText("cni.binPath", "cni.binDir", installopt.DirPattern)
	v.putText("cni.confPath", "cni.confDir", installopt.DirPattern)
	v.putNumber("mtu", "mtu", math.MaxUint16)
	v.putIf(s.On("debug"), "logLevel", "debug")
	v.putSwitch("prometheus.serviceMonitor.enabled", "metrics.podMonitor")
	v.putSwitch("dashboards.enabled", "dashboards.enabled")
	v.putSwitch("enable-hubble", "flows.enabled")
	v.putText("bpf-lb-algorithm", "loadBalancer.algorithm", "maglev")
	v.putIf(c.needsInspection, "tlsInspection.enabled", true)
	return v
}

// alongsideValues has no policy mode, so that agents follow Cilium's.
func (c *check) alongsideValues() tree {
	v := c.commonValues()
	put(v.tree, "routeByAddress", true)
	v.putIf(c.meshed(), "standby", true)
	put(v.tree, "ports.wireguard", cilium.WireGuardPorts())
	v.putIf(c.cilium.Number("tunnel-port") == ports.VXLAN, "vxlanPort", ports.OtherVXLAN)
	v.putIf(c.pools() != nil && c.cilium.Changed("cluster-pool-ipv4-cidr"), "podCIDRs", c.pools())
	if c.meshed() && c.otherPlugin() != "" {
		c.both(differs, c.setting(c.otherPlugin()), "Set podCIDRs to the pods' subnets, or peers may see alias IPs")
	}
	return v.tree
}

func (c *check) replaceValues() tree {
	s := &c.cilium
	v := c.commonValues()
	if c.otherPlugin() == "" {
		v.putPodNetwork()
	} else if c.mustEncrypt() {
		v.tree["encryption"] = "all"
		c.Replace.add(differs, subject{name: "Encryption"}, "Causeway encrypts the primary plugin's pod traffic. "+
			"That rules out AWS security groups for pods. In a VPC, the pods need subnets of their own: "+
			"set podCIDRs and exclusivePodCIDRs")
	}
	v.putIf(s.Changed(cilium.PolicyKey), "policy.mode", s.Get(cilium.PolicyKey))
	v.putIf(s.On(cilium.AuditKey), "policy.audit", true)
	if s.Get(cilium.PolicyKey) == "never" {
		c.Replace.add(works, c.setting(cilium.PolicyKey), unenforcedPolicies)
	} else if s.On(cilium.AuditKey) {
		c.Replace.add(works, c.setting(cilium.AuditKey), unenforcedPolicies)
	}

	v.putIf(c.addressPool != nil, "addressPool", c.addressPool)
	if c.needsGateway {
		put(v.tree, "gateway.enabled", true)
		v.putIf(!c.disabled("enable-ingress-controller"), "gateway.ingressMode", s.Get("ingress-default-lb-mode"))
		v.putIf(s.On("gateway-api-hostnetwork-enabled", "ingress-hostnetwork-enabled"), "gateway.addresses", "nodes")
	}
	if s.Get("enable-hubble") != "false" {
		const file = "flows.export.file.path"
		v.putText("hubble-export-file-path", file, installopt.ByValue(file).Pattern)
		v.putSwitch("hubble.relay.enabled", "hubble.service")
		v.putSwitch("hubble.ui.enabled", "ui.enabled")
		// Cilium's capacities are one less than a power of two.
		size := s.Number("hubble-event-buffer-capacity") + 1
		v.putIf(size > 8192, "flows.buffer", size)
	}
	return v.tree
}

func (v values) putPodNetwork() {
	s := &v.cilium
	put(v.tree, "mode", "cni")
	v.putNodeCIDRs()
	v.putIf(v.mustEncrypt(), "encryption", "all")
	putRouting(v)
	putL3Interfaces(v)
	v.putIf(s.On("enable-ipv4-big-tcp", "enable-ipv6-big-tcp"), "bigTCP", "auto")
	var exclude []string
	masquerades := false
	for _, family := range [][2]string{{"ipv4", "0.0.0.0/0"}, {"ipv6", "::/0"}} {
		switch name := family[0]; {
		case !s.On("enable-" + name):
		case s.On("enable-" + name + "-masquerade"):
			masquerades, exclude = true, append(exclude, s.Get(name+"-native-routing-cidr"))
		default:
			exclude = append(exclude, family[1])
		}
	}
	if s.On("enable-ip-masq-agent") {
		exclude = append(exclude, cmp.Or(s.Get("ipMasqAgent.config.nonMasqueradeCIDRs"), privateCIDRs+" 100.64.0.0/10"))
	}
	v.putIf(!masquerades, "masquerade.enabled", false)
	v.putIf(masquerades && s.On("enable-bpf-masquerade"), "masquerade.bpf", true)
	v.putIf(masquerades && cidrList(exclude...) != nil, "masquerade.exclude", cidrList(exclude...))
}

// putRouting needs the encryption mode, which it never weakens.
func putRouting(v values) {
	switch mode := v.setting("routing-mode"); {
	case v.cilium.Get("routing-mode") != "native":
	case v.tree["encryption"] == "all":
		v.Replace.add(differs, mode, "Causeway tunnels the traffic that it encrypts. "+
			"Native routing needs encryption inter-cluster or off")
	default:
		put(v.tree, "routing", "hybrid")
		v.Replace.add(works, mode, "Causeway routes natively between the cluster's nodes where the network allows it, "+
			"and tunnels the rest. Allow its VXLAN port between nodes. Pods get the tunnel's MTU")
	}
}

// l3Interface matches the usual names of interfaces without an Ethernet header, also with Cilium's wildcard.
var l3Interface = lazy.Regexp(`^(tailscale|wg|tun|wt|nebula|kubespan|ppp)[\w.-]*\+?$`)

// putL3Interfaces keeps the node ports on the devices that Causeway serves only if they are listed.
func putL3Interfaces(v values) {
	var names []string
	for name := range strings.FieldsSeq(v.cilium.Get("devices")) {
		switch {
		case !l3Interface().MatchString(name):
		case strings.HasSuffix(name, "+"):
			v.Replace.add(differs, v.setting("devices"), "List the interfaces that "+name+" matches in loadBalancer.l3Interfaces")
		default:
			names = append(names, name)
		}
	}
	v.putIf(names != nil, "loadBalancer.l3Interfaces", names)
}

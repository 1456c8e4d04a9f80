package migrate

import (
	"cmp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/cilium"
	"causeway/k8s/migrate/internal/settings"
)

const masqueradeConfig = "ip-masq-agent"

// originOf takes the path of the mapping that has the settings, or "".
func originOf(o *object, path string) settings.Origin {
	origin := settings.Origin{Source: cmp.Or(o.Source, o.id().String()), Layer: settings.Config}
	if o.places != nil && path != "" {
		origin.Locate = func(key string) string { return o.locate(path + "." + key) }
	}
	return origin
}

// readInstallation adds the settings that the objects of Cilium's chart show.
func (c *check) readInstallation() {
	for _, o := range c.all("ConfigMap", "DaemonSet", "Service") {
		var m struct{ Data tree }
		switch name := o.Metadata.Name; {
		case o.Kind == "DaemonSet":
			c.readAgent(o)
		case o.Kind == "Service":
			if name == "hubble-relay" || name == "hubble-ui" {
				c.cilium.Set(originOf(o, ""), strings.Replace(name, "-", ".", 1)+".enabled", "true")
			}
		case !c.decode(o, &m):
		case name == cilium.ConfigName:
			c.hasConfig = true
			c.cilium.AddConfig(originOf(o, "data"), m.Data)
		default:
			var config tree
			if yaml.Unmarshal([]byte(settings.Text(m.Data["config"])), &config) != nil {
				c.fail(o.subject(), "its config is not valid YAML")
			}
			c.cilium.Set(originOf(o, ""), "ipMasqAgent.config.nonMasqueradeCIDRs", settings.Text(config["nonMasqueradeCIDRs"]))
		}
	}
	c.cilium.Resolve()
	c.findVersion()

	switch {
	case c.hasValues, c.hasConfig, c.unread:
	case c.options.AssumeDefaults:
		c.Notes = append(c.Notes, "The input has neither Cilium's values nor cilium-config, so the check assumes "+
			"the defaults, and that all objects are in effect")
	default:
		c.unread = true
		c.Pipe = c.settingsCommand
		c.fail(subject{}, "The input has neither Cilium's Helm values nor its ConfigMap cilium-config. "+
			"Add them with -f, or pass --assume-defaults if Cilium has its defaults")
	}
}

func (c *check) readAgent(o *object) {
	var d struct {
		Spec struct{ Template corev1.PodTemplateSpec }
	}
	if name := o.Metadata.Name; (name != "cilium" && name != "anetd") || !c.decode(o, &d) {
		return
	}
	if o.Metadata.Name == "anetd" {
		c.Alongside.add(differs, o.subject(), "Google does not support third-party eBPF programs with GKE Dataplane V2")
	}
	from := originOf(o, "")
	pod := d.Spec.Template.Spec
	for _, container := range pod.Containers {
		if container.Name != "cilium-agent" {
			continue
		}
		c.agentImage = container.Image
		for _, v := range container.Env {
			c.cilium.AddEnv(from, v.Name, v.Value)
		}
		c.cilium.AddFlags(from, container.Args)
	}
	for _, v := range pod.Volumes {
		if id := map[string]string{"cni-path": "cni.binPath", "etc-cni-netd": "cni.confPath"}[v.Name]; id != "" && v.HostPath != nil {
			c.cilium.Set(from, id, v.HostPath.Path)
		}
	}
}

// checkSettings applies the rules that depend on no object.
func checkSettings(c *check) {
	if c.olderThan(14) {
		c.Alongside.add(blocked, subject{name: "Cilium " + c.version.String()},
			"Its socket programs exclude all others: upgrade it to 1.14 or later, and reboot the nodes")
	}
	for _, r := range c.cilium.Rules() {
		if c.cilium.Applies(r) {
			c.applyRule(r, c.setting(r.ID()))
		}
	}
	for _, o := range c.all(kindNodeConfig) {
		checkNodeConfig(c, o)
	}
}

func checkNodeConfig(c *check, o *object) {
	var config struct{ Spec struct{ Defaults tree } }
	own := settings.Settings{Partial: true}
	c.decode(o, &config)
	own.AddConfig(originOf(o, "spec.defaults"), config.Spec.Defaults)
	c.Unknown = append(c.Unknown, own.Unknown...)
	c.Errors = append(c.Errors, own.Errors...)
	for _, r := range own.Rules() {
		text, source := own.Describe(r.Key)
		of := subject{name: text + " in " + o.id().String(), source: source}
		if own.Applies(r) {
			c.applyRule(r, of)
		}
		const message = "Causeway applies the cluster's setting on every node"
		switch value := own.Get(r.Key); {
		case value == c.cilium.Get(r.Key):
		case r.Key == cilium.PolicyKey && (value == "always" || c.cilium.Get(r.Key) == "never"),
			r.Key == cilium.AuditKey && value == "false":
			c.both(exposed, of, message)
		case r.Key == cilium.PolicyKey, r.Key == cilium.AuditKey:
			c.both(closed, of, message)
		case r.Verdict == "":
			c.Replace.add(differs, of, message)
		}
		if own.On(r.Key) {
			c.onSomeNodes = append(c.onSomeNodes, r.Key)
		}
	}
}

func (c *check) applyRule(r settings.Rule, of subject) {
	if r.Verdict != "" {
		c.Replace.add(r.Verdict, of, r.Effect)
	}
	switch r.Key {
	case "datapath-mode":
		c.Alongside.add(blocked, of, cilium.NetkitAdvice)
		c.Replace.add(differs, of, "Pods get veths instead of netkit")
	case "enable-ipsec", "enable-ztunnel":
		c.Alongside.add(differs, of, "Traffic between clusters uses WireGuard instead")
	case "enable-host-firewall":
		c.Alongside.add(differs, of, "Host policies must allow Causeway's ports from the nodes of all clusters")
	case "devices":
		c.Alongside.add(works, of, "It must not match Causeway's interfaces, cni-causeway*")
	}
}

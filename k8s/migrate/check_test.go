package migrate

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/k8s/manifestfile"

	"golang.org/x/text/encoding/unicode"
	"sigs.k8s.io/yaml"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func fixture(name string) string { return string(must(os.ReadFile("testdata/" + name))) }

func checkText(documents ...string) *Report {
	return must(Files(context.Background(), []string{"-"}, manifestfile.Options{Stdin: strings.NewReader(strings.Join(documents, "\n---\n"))}, Options{}))
}

func encoded(v any) string { return string(must(json.Marshal(v))) }

// expect looks for texts, or for their absence after a "!".
func expect(t *testing.T, got string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(got, text) == absent {
			t.Errorf("want %q: %t, in\n%s", text, !absent, got)
		}
	}
}

// compact returns each document as a line of JSON without quotes.
func compact(text string) (lines string) {
	for document := range strings.SplitSeq(text, "---\n") {
		lines += strings.ReplaceAll(string(must(yaml.YAMLToJSON([]byte(document)))), `"`, "") + "\n"
	}
	return lines
}

func custom(kind, spec string) string {
	return "{apiVersion: cilium.io/v2, kind: Cilium" + kind + ", metadata: {name: x}, spec: {" + spec + "}}\n---\n"
}

func podPolicy(rules string) string { return custom("NetworkPolicy", "endpointSelector: {}, "+rules) }

func ipBlock(block string) string {
	return "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: x}, spec: {podSelector: {}, " +
		"egress: [{to: [{ipBlock: {" + block + "}}]}]}}"
}

func node(kernel, spec string) string {
	return "{apiVersion: v1, kind: Node, metadata: {name: node1}, spec: {" + spec + "}, status: {nodeInfo: " +
		"{kernelVersion: " + kernel + "}, addresses: [{address: 192.0.2.11}]}}\n---\n"
}

func service(annotations, spec string) string {
	return "{apiVersion: v1, kind: Service, metadata: {name: x, annotations: {" + annotations + "}}, spec: {" + spec + "}}"
}

const (
	oldMesh   = "image: {tag: v1.17.3}, clustermesh: {useAPIServer: true}"
	ownPool   = "ipam: {mode: cluster-pool}"
	smallPool = "ipam: {mode: cluster-pool, operator: {clusterPoolIPv4PodCIDRList: [10.8.0.0/16], clusterPoolIPv4MaskSize: 26}}"
	l2, bgp   = "l2announcements: {enabled: true}", "bgpControlPlane: {enabled: true}"
)

var (
	pool          = custom("LoadBalancerIPPool", "blocks: [{cidr: 192.0.2.64/27}]")
	globalService = service("service.cilium.io/global: 'true'", "") + "\n---\n"
	hostPolicy    = custom("ClusterwideNetworkPolicy", "nodeSelector: {}, ingress: [{fromEntities: [cluster]}]")
)

// cases have the verdicts alongside Cilium and for replacing it.
var cases = map[string]struct{ values, objects, verdicts, text string }{
	"defaults":    {"", "", "works works", "!encryption: all"},
	"no mesh yet": {"", "", "works works", `!\"off\"`},
	"plain mesh":  {"clustermesh: {useAPIServer: true}", "", "works differs", "WARNING: Traffic between clusters stays unencrypted"},
	"MCS-API":     {"clustermesh: {mcsapi: {enabled: true}}", "", "differs differs", "--clustermesh-enable-mcs-api=false"},
	"endpoint sync": {
		"clustermesh: {useAPIServer: true, enableEndpointSliceSynchronization: true}", "", "differs differs", "endpoint-sync=false",
	},
	"Maglev":           {"loadBalancer: {algorithm: maglev}", "", "works works", "algorithm: maglev"},
	"Tailscale":        {"devices: [eth0, tailscale0]", "", "works differs", `l3Interfaces:\n  - tailscale0\n`},
	"cluster IPs":      {"bpf: {lbExternalClusterIP: true}", "", "works differs", "cluster IPs"},
	"any node address": {"nodePort: {addresses: [0.0.0.0/0]}", "", "works works", ""},
	"no IPv6 address":  {"nodePort: {addresses: [0.0.0.0/0]}, ipv6: {enabled: true}", "", "works exposed", ""},
	"idle selector":    {"gatewayAPI: {enabled: true, hostNetwork: {nodes: {matchLabels: {a: b}}}}", "", "works works", ""},
	"partly chained":   {"cni: {chainingMode: aws-cni}, kubeProxyReplacement: partial", "", "works differs", "needs kube-proxy"},
	"vendor's image":   {"image: {repository: vendor.example/cni, tag: v1.6.0}", "", "works works", "does not tell Cilium's version: pass --cilium-version"},
	"old switch":       {"hostFirewall: true", "", "differs works", "Host policies"},
	"unused switches":  {bgp + ", egressGateway: {enabled: true}, bandwidthManager: {enabled: true}", "", "works differs", "No object"},
	"egress gateway":   {"egressGateway: {enabled: true}", custom("EgressGatewayPolicy", ""), "works blocked", "Policy x"},
	"idle object":      {"", custom("EgressGatewayPolicy", ""), "works works", "no effect today"},
	"netkit":           {"bpf: {datapathMode: netkit}", "", "blocked differs", "veth"},
	"netkit by flag":   {"extraArgs: [--datapath-mode, netkit]", "", "blocked differs", "veth"},
	"netkit on a node": {"", custom("NodeConfig", "defaults: {datapath-mode: netkit}"), "blocked differs", "NodeConfig"},
	"mode on a node":   {"", custom("NodeConfig", "defaults: {enable-policy: always}"), "exposed exposed", "every node"},
	"old Cilium":       {"image: {tag: v1.13.4}, tunnel: disabled", "", "blocked works", "routing: hybrid"},
	"native routing":   {"routingMode: native", "", "works works", "routing: hybrid"},
	"native ENI":       {"routingMode: native, eni: {enabled: true}", "", "works differs", "!routing: hybrid"},
	"native WireGuard": {"routingMode: native, encryption: {enabled: true, type: wireguard}", "", "works differs", "!routing: hybrid"},
	"IPsec":            {"encryption: {enabled: true}", "", "differs blocked", "encryption: all"},
	"ENI":              {"eni: {enabled: true}, encryption: {enabled: true, type: wireguard}", "", "works differs", "!mode: cni"},
	"encrypted ENI":    {"eni: {enabled: true}, encryption: {enabled: true, type: wireguard}", "", "works differs", "encryption: all"},
	"AKS":              {ownPool + ", aksbyocni: {enabled: true}", "", "works differs", "- 10.244.0.0/16"},
	"no node CIDR":     {smallPool, node("6.8.0", ""), "works works", `allocate: true\n  maskSizeIPv4: 26`},
	"pool in use":      {smallPool, service("", "clusterIP: 10.8.0.1"), "works differs", "IP 10.8.0.1"},
	"one pod pool":     {"ipam: {mode: multi-pool}", custom("PodIPPool", "ipv4: {cidrs: [10.9.0.0/16], maskSize: 27}"), "works works", "- 10.9.0.0/16"},
	"node CIDR":        {ownPool, node("6.8.0", "podCIDR: 10.1.0.0/24"), "works works", "!nodeCIDRs"},
	"multi-pool":       {"ipam: {mode: multi-pool}", "", "works blocked", "pools"},
	"Gateway's pool":   {"", custom("LoadBalancerIPPool", "blocks: [{cidr: 192.0.2.64/27}], serviceSelector: {matchLabels: {io.cilium.gateway/owning-gateway: a}}"), "works differs", "gateway-name"},
	"Ingress's ports":  {"ingressController: {enabled: true, service: {secureNodePort: 32443}}", "", "works differs", "secure-node-port"},
	"old kernel":       {"", node("5.15.0-119-generic", ""), "blocked blocked", "6.1"},
	"RHEL 9.4":         {"", node("5.14.0-427.13.1.el9_4.x86_64", ""), "blocked blocked", "9.6"},
	"RHEL 9.6":         {"", node("5.14.0-570.12.1.el9_6.x86_64", ""), "works works", "probes"},
	"no IPv6 SNAT":     {"ipv6: {enabled: true}, enableIPv6Masquerade: false, enableIPv6BIGTCP: true", "", "works works", "::/0"},
	"monitoring": {"dashboards: {enabled: true}, prometheus: {serviceMonitor: {enabled: true}}, debug: {enabled: true}, " +
		"hubble: {enabled: false}, tunnelPort: 4789", "", "works works", "podMonitor: true"},
	"host network": {"gatewayAPI: {enabled: true, hostNetwork: {enabled: true}}", "", "works works", "addresses: nodes"},

	"remote allow": {oldMesh, podPolicy("ingress: [{fromEndpoints: [{}]}]"), "closed closed", "default/x"},
	"remote deny":  {oldMesh, podPolicy("ingressDeny: [{fromEndpoints: [{}]}]"), "works differs", "!default/x"},
	"local deny": {"image: {tag: v1.19.0}, clustermesh: {useAPIServer: true}", podPolicy("ingressDeny: [{fromEndpoints: [{}]}]"),
		"closed closed", "would match all clusters"},
	"denied entity":     {oldMesh, podPolicy("egressDeny: [{toEntities: [cluster]}]"), "closed closed", "would match all clusters"},
	"deny without mesh": {"", podPolicy("ingressDeny: [{fromEndpoints: [{}]}]"), "works works", "clusters that you connect"},
	"named cluster": {oldMesh, podPolicy("ingress: [{fromEntities: [cluster]}, " +
		"{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.cluster: west}}]}]"), "works differs", "!default/x"},
	"mesh by the CLI": {"cluster: {name: east, id: 1}, image: {tag: v1.17.4}", globalService + podPolicy("ingress: [{fromEndpoints: [{}]}]"),
		"closed closed", "standby: true"},
	"only an ID":    {"cluster: {name: east, id: 1}", "", "works works", "suggests a ClusterMesh"},
	"no mesh":       {"image: {tag: v1.17.3}", podPolicy("ingress: [{fromEndpoints: [{}]}]"), "works works", ""},
	"idle firewall": {"", hostPolicy, "differs closed", "enable-host-firewall=false"},
	"firewall":      {"hostFirewall: {enabled: true}", hostPolicy, "differs works", "ports"},
	"never":         {"policyEnforcementMode: never", hostPolicy, "works works", "mode: never"},
	"audited L7": {"policyAuditMode: true", podPolicy("ingress: [{toPorts: [{ports: [{port: '80', protocol: TCP}], " +
		"rules: {http: [{method: GET}]}}]}]"), "exposed exposed", "audit: true"},
	"gateway subject": {"", custom("ClusterwideNetworkPolicy", "endpointSelector: {matchLabels: {'reserved:ingress': ''}}, "+
		"ingress: [{}]"), "works works", "!reserved:ingress"},
	"deny host":    {"", podPolicy("ingressDeny: [{fromEntities: [host]}]"), "works works", "!own node"},
	"union":        {"", podPolicy("ingress: [{fromEntities: [host], fromEndpoints: [{}]}]"), "exposed exposed", "union"},
	"default deny": {"", podPolicy("ingress: [{}], enableDefaultDeny: {egress: true}"), "differs closed", "egress"},
	"unsupported":  {"", podPolicy("egress: [{toGroups: [{}]}]"), "differs closed", "toGroups"},
	"authentication": {"", podPolicy("ingress: [{fromEndpoints: [{}], authentication: {mode: required}}]"),
		"differs differs", "encryption: all"},
	"nodes by CIDR": {"policyCIDRMatchMode: [nodes]", node("6.8.0", "") + podPolicy("egressDeny: [{toCIDR: [192.0.2.0/24]}]"),
		"works exposed", "no longer match the nodes"},
	"any address":  {"", ipBlock("cidr: 0.0.0.0/0"), "exposed exposed", "also match the pods"},
	"the internet": {"", ipBlock("cidr: 0.0.0.0/0, except: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]"), "works works", ""},

	"DSR":        {"loadBalancer: {mode: dsr}", service("", "type: NodePort"), "works differs", "Service default/x"},
	"unused DSR": {"loadBalancer: {mode: dsr}", service("", "type: NodePort, externalTrafficPolicy: Local"), "works works", ""},
	"SCTP":       {"sctp: {enabled: true}", service("", "ports: [{port: 1, protocol: SCTP}]"), "works blocked", "SCTP"},
	"some nodes": {"", service("service.cilium.io/node: edge", ""), "works closed", "no node serves"},
	"misspelled": {"", service("io.cilium/global-service: 'true', service.cilium.io/afinity: local", ""), "closed closed", "afinity"},
	"Envoy":      {"", custom("EnvoyConfig", "resources: [{'@type': x}]"), "works ignored", "EnvoyConfig default/x"},
	"one pool":   {l2, pool + custom("L2AnnouncementPolicy", "loadBalancerIPs: true"), "works works", "192.0.2.64-192.0.2.95"},
	"expression": {l2, pool + custom("L2AnnouncementPolicy", "loadBalancerIPs: true, interfaces: [eth0, enp]"),
		"works differs", "!interfaces:"},
	"external IPs": {l2, custom("L2AnnouncementPolicy", "externalIPs: true") + service("", "externalIPs: [192.0.2.9]"),
		"works blocked", "!L2Advertisement"},
	"Gateway's IP": {l2, pool + custom("L2AnnouncementPolicy", "loadBalancerIPs: true, interfaces: [eth0]") + "{apiVersion: gateway.networking.k8s.io/v1, " +
		"kind: Gateway, metadata: {name: x}, spec: {gatewayClassName: cilium, infrastructure: {annotations: {lbipam.cilium.io/ips: 192.0.2.70}}}}",
		"works differs", `spec:\n  infrastructure:\n    annotations:\n      metallb.io/loadBalancerIPs: 192.0.2.70`},
	"Ingress's IP": {l2, pool + custom("L2AnnouncementPolicy", "loadBalancerIPs: true, interfaces: [eth0]") + "{apiVersion: networking.k8s.io/v1, " +
		"kind: Ingress, metadata: {name: x, annotations: {lbipam.cilium.io/ips: 192.0.2.70}}, spec: {ingressClassName: cilium, " +
		"defaultBackend: {service: {name: x, port: {number: 80}}}}}",
		"works differs", `kind: Ingress\nmetadata:\n  annotations:\n    metallb.io/loadBalancerIPs: 192.0.2.70`},
	"YAML's types": {"cluster: {id: 1}", service("service.cilium.io/global: true", "ports: [{port: '80'}]") + "\n---\n" +
		podPolicy("egress: [{toEntities: [world], toPorts: [{ports: [{port: 443}]}]}]"), "works differs", "with the global Service"},
	"discovery": {bgp, custom("BGPClusterConfig", "bgpInstances: [{localASN: 1, peers: [{autoDiscovery: {}}]}]"),
		"works blocked", "autoDiscovery"},
	"legacy BGP": {bgp, pool + custom("BGPPeeringPolicy", "virtualRouters: [{localASN: 1, serviceSelector: {}, "+
		"neighbors: [{peerAddress: 192.0.2.1/32, peerASN: 2, holdTimeSeconds: 90}]}]"), "works differs", `peers:\n  - x-192-0-2-1`},
}

func checkCase(values, objects string) *Report {
	return checkText("ipam: {mode: kubernetes}", "{"+values+"}", objects)
}

func TestVerdicts(t *testing.T) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			r := checkCase(tc.values, tc.objects)
			got := fmt.Sprintf("<%s %s> %s", r.Alongside.Verdict, r.Replace.Verdict, encoded(r))
			expect(t, got, "<"+tc.verdicts+">", tc.text, `!"errors"`, `!"unknown"`)
		})
	}
}

func TestTranslation(t *testing.T) {
	r := checkText(fixture("values.yaml"), fixture("objects.yaml"))
	expect(t, encoded(r), `!"errors"`, "type PodCIDR", "restartTimeSeconds", "instead of /25", "basic-auth", "Pod shop/web")
	expect(t, compact(r.Alongside.Files[AlongsideValues]), "clusterID:7,clusterName:east", "encryption:inter-cluster",
		"mode:chained", "podCIDRs:[10.8.0.0/16]", "routeByAddress:true", "!policy", "!gateway")
	files := r.Replace.Files
	expect(t, compact(files[ReplaceValues]), "apiServer:{host:192.0.2.5,port:6443}", "encryption:all", "mode:cni",
		"masquerade:{bpf:true,exclude:[10.8.0.0/14]}", "policy:{mode:always}", "ingressMode:dedicated", "!addressPool")
	expect(t, compact(files[Peerings]), "{name:north},spec:{export:[shop],import:[shop]", "!east",
		"{name:west},spec:{endpoints:[198.51.100.11,198.51.100.12]")
	expect(t, compact(files[ServicePatches]), "allow-shared-ip:web,metallb.io/loadBalancerIPs:203.0.113.10",
		"labels:{io.kubernetes.service.name:web}")
	expect(t, compact(files[MetalLB]),
		"[203.0.113.1-203.0.113.126,2001:db8::10-2001:db8::20],serviceAllocation:{namespaces:[shop],"+
			"serviceSelectors:[{matchLabels:{zone:public}}]}",
		"[203.0.113.128/28,203.0.113.200-203.0.113.200],autoAssign:false", "interfaces:[eth0,bond0.20]",
		"holdTime:9s,keepaliveTime:2s,myASN:4200000001", "operator:NotIn,values:[node1]}],matchLabels:{rack:a}",
		"routerID:192.0.2.11,sourceAddress:192.0.2.11", "!ebgpMultiHop", "!aggregation", "!rack-tor-1-2", "!rack-silent-1",
		"communities:[1:2,65000:1,65535:65281,large:1:2:3],localPref:200,peers:[rack-tor-1,rack-tor-1-node1]")
}

func TestValuesAsPeopleKeepThem(t *testing.T) {
	text := fixture("values.yaml")
	inline := string(must(yaml.YAMLToJSON([]byte(text))))
	quoted := encoded(text)
	want := checkText(text).Replace.Files
	for name, form := range map[string]string{
		"helm get values": "USER-SUPPLIED VALUES:\n" + text,
		"PowerShell": must(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().
			String(strings.ReplaceAll(text, "\n", "\r\n"))),
		"strings":    strings.NewReplacer("true", `"True"`, "6443", `"6443"`, "[10.8.0.0/16]", "10.8.0.0/16").Replace(text),
		"dependency": "cilium: " + inline,
		"Flux":       "{kind: HelmRelease, metadata: {name: cilium}, spec: {chartRef: {name: cilium}, values: " + inline + "}}",
		"Argo CD": "{kind: Application, spec: {sources: [{chart: cilium, helm: {values: " +
			strings.Replace(quoted, "1400", "9000", 1) + ", parameters: [{name: MTU, value: '1400'}]}}]}}",
		"k3s":            "{kind: HelmChart, metadata: {name: cni}, spec: {chart: cilium, valuesContent: " + quoted + "}}",
		"Cluster API":    "{kind: HelmChartProxy, spec: {chartName: cilium, valuesTemplate: " + quoted + "}}",
		"ApplicationSet": "{kind: ApplicationSet, spec: {template: {spec: {source: {chart: cilium, helm: {values: " + quoted + "}}}}}}",
		"Kustomize":      "helmCharts: [{name: cilium, repo: https://charts.example, valuesInline: " + inline + "}]",
	} {
		dir := t.TempDir()
		must(0, os.WriteFile(filepath.Join(dir, "a.yaml"), []byte(form), 0o600))
		must(0, os.WriteFile(filepath.Join(dir, "redis.yaml"), []byte("{cluster: {name: cache}, replicas: 3}"), 0o600))
		if r := must(Files(context.Background(), []string{dir}, manifestfile.Options{}, Options{})); !maps.Equal(r.Replace.Files, want) || r.Unknown != nil {
			t.Errorf("%s: got %s", name, encoded(r))
		}
	}
}

func TestBadInputIsNamed(t *testing.T) {
	r := checkCase("hostFirewall: {enable: true}, ipam.mode: eni, extraConfig: {enable-x: 'true'}", custom("Thing", ""))
	expect(t, encoded(r.Unknown), `["enable-x","hostFirewall.enable","ipam.mode","kind CiliumThing"]`)
	if r.Passed(true) {
		t.Error("unknown keys passed the strict check")
	}
	for input, want := range map[string]string{
		"":                                   "no Kubernetes objects",
		"replicas: 3":                        "neither a Kubernetes object",
		"policyEnforcementMode: allways":     "one of default, always, never",
		"bpf: {datapathMode: '${MODE}'}":     "bpf.datapathMode depends on ${MODE}",
		"{}":                                 "pass --assume-defaults",
		hostPolicy:                           "pass --assume-defaults",
		service("", "ports: [{port: http}]"): "spec.ports.0.port must be a number",
		"clustermesh: {useAPIServer: true}\n---\n" + podPolicy("ingress: [{fromEndpoints: [{}]}]"): "pass --cilium-version",
		"encryption: true":                                 "must be a mapping",
		"ipv4NativeRoutingCIDR: 10.0.0/8":                  "CIDRs",
		custom("LoadBalancerIPPool", "serviceSelectr: {}"): "serviceSelectr",
		pool + custom("LoadBalancerIPPool", ""):            "also in stdin:1",
	} {
		r := checkText(input)
		expect(t, encoded(r.Errors), want)
		if r.Passed(false) || r.Replace.Files != nil || r.Alongside.Verdict != unknown || r.Replace.Verdict != unknown {
			t.Errorf("%q passed, or was translated", input)
		}
	}
}

func TestUntestedSetupsAreNamed(t *testing.T) {
	for values, want := range map[string]string{
		"routingMode: native, kubeProxyReplacement: true": "null",
		"eni: {enabled: true}":                            `["ENI"]`,
		"cni: {chainingMode: generic-veth}":               `["CNI chaining"]`,
		"image: {tag: v1.18.2}":                           `["releases other than 1.20"]`,
	} {
		r := checkCase(values, "")
		r.Replace = nil
		if got := encoded(r.Alongside.Untested); got != want || !r.Passed(false) || r.Passed(true) != (want == "null") {
			t.Errorf("%s: got %s, want the untested setups %s, which fail only the strict check", values, encoded(r), want)
		}
	}
}

func TestOnlyDNSRulesAreTestedAlongside(t *testing.T) {
	const dns, http = "dns: [{matchPattern: '*'}]", "http: [{method: GET}]"
	for _, c := range []struct{ values, rules, want string }{
		{"", dns, "null"},
		{"", http, `["HTTP or TLS rules, which need Cilium's Envoy"]`},
		{"clustermesh: {useAPIServer: true}", dns, `["L7 policies during a handover"]`},
	} {
		r := checkCase(c.values, custom("NetworkPolicy",
			"endpointSelector: {}, egress: [{toPorts: [{ports: [{port: '53', protocol: TCP}], rules: {"+c.rules+"}}]}]"))
		if got := encoded(r.Alongside.Untested); got != c.want {
			t.Errorf("%s with %s: the untested setups are %s, want %s", c.values, c.rules, got, c.want)
		}
	}
}

func TestWeakerValuesSaySo(t *testing.T) {
	for values, want := range map[string]string{
		"policyAuditMode: true":        "WARNING: Policies are not enforced",
		"policyEnforcementMode: never": "WARNING: Policies are not enforced",
		"encryption: {enabled: true, type: wireguard, nodeEncryption: true}": "WARNING: encryption.nodeEncryption=true",
		"encryption: {enabled: true, type: wireguard}":                       "!WARNING",
	} {
		expect(t, checkCase(values, "").Replace.Files[ReplaceValues], want)
	}

	r := must(Files(context.Background(), []string{"-"}, manifestfile.Options{Stdin: strings.NewReader(globalService)}, Options{AssumeDefaults: true}))
	expect(t, r.Alongside.Files[AlongsideValues], "encryption: inter-cluster")
}

package gateway

import (
	"net/netip"
	"strconv"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/lb/routing"
)

func node(name, address string) string {
	return "Node " + name + ": status: {addresses: [{type: InternalIP, address: " + address + "}]}"
}

func (c *cluster) expectAddresses(gateway, inStatus, inRow string) {
	c.t.Helper()
	status := []string{}
	for _, a := range c.gateway(gateway).Status.Addresses {
		status = append(status, a.Value)
	}
	expectYAML(c.t, status, inStatus)
	expectYAML(c.t, c.row(routing.Gateways, "Gateway "+gateway).Gateway.Addresses, inRow)
}

func TestGeneratedService(t *testing.T) {
	c := newCluster(t, Config{}, gatewayWith(httpListener+", {name: dns, port: 53, protocol: UDP}",
		"infrastructure: {labels: {team: a, service.kubernetes.io/service-proxy-name: x}, annotations: {cloud: internal, causeway.io/source-ranges: 10.1.2.3/8}}"))
	c.expect("Gateway gw", "Accepted=True/Accepted Programmed=False/AddressNotAssigned http:Programmed=False/Pending")
	s := c.service("gw")
	expectYAML(t, []any{s.Labels, s.Annotations["cloud"], s.OwnerReferences, s.Spec}, `[
		{team: a, service.kubernetes.io/service-proxy-name: causeway-gateway, gateway.networking.k8s.io/gateway-name: gw, gateway.networking.k8s.io/gateway-class-name: causeway},
		internal, [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: gw, uid: Gateway app/gw, controller: true}],
		{type: LoadBalancer, ipFamilyPolicy: PreferDualStack, externalTrafficPolicy: Cluster, clusterIPs: [10.96.0.9], loadBalancerSourceRanges: [10.0.0.0/8], ports: [
			{name: udp-53, protocol: UDP, port: 53, targetPort: 30053, nodePort: 30053}, {name: tcp-80, protocol: TCP, port: 80, targetPort: 30080, nodePort: 30080}]}]`)

	c.assign("gw", "[{ip: 192.0.2.1}, {ip: 192.0.2.2, ipMode: Proxy}, {hostname: lb.example.com}]")
	c.expect("Gateway gw", "Programmed=True/Programmed")
	c.expectAddresses("gw", "[192.0.2.1, 192.0.2.2, lb.example.com]", "[192.0.2.1, 10.96.0.9]")
	row := c.row(routing.Gateways, "Gateway gw").Gateway
	expectYAML(t, []any{row.Ports, row.ClusterIPs, row.SourceRanges},
		"[[{protocol: UDP, number: 53, nodePort: 30053}, {protocol: TCP, number: 80, nodePort: 30080}], [10.96.0.9], [10.0.0.0/8]]")

	c.apply(gatewayWith(httpListener))
	if s := c.service("gw"); s.Labels["team"] != "" || len(s.Spec.Ports) != 1 {
		t.Errorf("what was removed from the Gateway is still in %s", encoded(s))
	}
}

func TestInvalidGatewayKeepsItsAddress(t *testing.T) {
	c := newCluster(t, Config{}, gatewayWith(httpListener))
	c.assign("gw", "[{ip: 192.0.2.1}]")
	for _, mistake := range []string{
		gatewayWith(httpListener) + ", metadata: {annotations: {causeway.io/source-ranges: 10.0.0.0/33}}",
		gatewayWith(httpListener, "infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: x}}"),
		gatewayWith(httpListener, "infrastructure: {labels: {a: 'b c'}}"),
	} {
		c.apply(mistake)
		c.expect("Gateway gw", "Accepted=False/InvalidParameters Programmed=False/Invalid")
		if len(c.rows) > 0 {
			t.Errorf("%s is served", mistake)
		}
	}
	c.apply(gatewayWith(httpListener))
	c.expectAddresses("gw", "[192.0.2.1]", "[192.0.2.1, 10.96.0.9]")

	c.apply(gatewayWith(httpListener) + ", metadata: {annotations: {causeway.io/load-balancer-class: example.com/other}}")
	if s := c.service("gw"); valueOr(s.Spec.LoadBalancerClass, "") != "example.com/other" || len(s.Status.LoadBalancer.Ingress) > 0 {
		t.Errorf("the Service was not replaced for its new class: %s", encoded(s))
	}
}

func TestForeignServiceIsLeftAlone(t *testing.T) {
	c := newCluster(t, Config{}, "Service causeway-gateway-gw: spec: {type: LoadBalancer, clusterIPs: [10.96.0.5]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}", gatewayWith(httpListener))
	c.expect("Gateway gw", "Programmed=False/NoResources")
	c.expectAddresses("gw", "[]", "null")
	c.remove("Gateway gw")
	if c.service("gw") == nil || len(c.service("gw").Labels) > 0 {
		t.Error("the Service was changed")
	}
}

func TestServiceNames(t *testing.T) {
	seen := map[string]bool{}
	for _, name := range []string{"1", "a.b", "a-b", strings.Repeat("a", 253), strings.Repeat("a", 252) + "b", strings.Repeat("a.", 100) + "a"} {
		got := (&balancerRequest{age: age{id: named("Gateway " + name)}}).serviceID().Name
		if problems := append(validation.IsDNS1035Label(got), content.IsLabelValue(labelValue(name))...); len(problems) > 0 || seen[got] {
			t.Errorf("Gateway %s gets Service %s, which is taken or invalid: %v", name, got, problems)
		}
		seen[got] = true
	}
}

func TestStaticAddresses(t *testing.T) {
	c := newCluster(t, Config{InPool: netip.MustParsePrefix("192.0.2.0/24").Contains})
	request := func(addresses string) { c.apply(gatewayWith(httpListener, "addresses: ["+addresses+"]")) }
	for _, bad := range []string{"{type: Hostname, value: a.com}", "{value: junk}", "{value: 127.0.0.1}"} {
		request(bad)
		c.expect("Gateway gw", "Accepted=False/UnsupportedAddress")
	}
	request("{value: 198.51.100.1}, {value: 192.0.2.7}")
	c.expect("Gateway gw", "Accepted=True/Accepted Programmed=False/AddressNotUsable")
	c.expectAddresses("gw", "[]", "[10.96.0.9]") // a request alone captures nothing

	request("{value: 192.0.2.7}")
	c.expect("Gateway gw", "Programmed=False/AddressNotAssigned")
	//lint:ignore SA1019 Services and load balancers still use it.
	expectYAML(t, []string{c.service("gw").Spec.LoadBalancerIP, c.service("gw").Annotations[AnnotationRequestedIPs]}, "[192.0.2.7, 192.0.2.7]")
	c.assign("gw", "[{ip: 192.0.2.8}]")
	c.expect("Gateway gw", "Programmed=False/AddressNotUsable")
	c.assign("gw", "[{ip: 192.0.2.7}, {ip: '2001:db8::7'}]")
	c.expect("Gateway gw", "Programmed=True/Programmed")
	c.expectAddresses("gw", "[192.0.2.7]", "[192.0.2.7, '2001:db8::7', 10.96.0.9]")

	request("{type: IPAddress}")
	c.expectAddresses("gw", "[192.0.2.7, '2001:db8::7']", "[192.0.2.7, '2001:db8::7', 10.96.0.9]")
}

func TestGatewaysOnNodes(t *testing.T) {
	c := newCluster(t, Config{Addresses: Nodes}, gatewayWith(httpListener))
	c.expect("Gateway gw", "Programmed=False/AddressNotAssigned")
	c.apply(node("a", "10.0.0.1"), "Node b: status: {addresses: [{type: InternalIP, address: 10.0.0.2}, {type: ExternalIP, address: 192.0.2.2}]}",
		"Node down: status: {addresses: [{type: InternalIP, address: 10.0.0.3}], conditions: [{type: Ready, status: Unknown}]}")
	c.expectAddresses("gw", "[10.0.0.1, 192.0.2.2]", "[10.96.0.9]")
	if !c.row(routing.Gateways, "Gateway gw").Gateway.OnNodes || c.service("gw").Spec.Type != corev1.ServiceTypeClusterIP {
		t.Error("the Gateway is not served on the nodes")
	}
	c.apply("Gateway another: spec: {gatewayClassName: causeway, listeners: [" + httpListener + `, {name: free, port: 81, protocol: HTTP},
		{name: kubelet, port: 10250, protocol: TCP}, {name: tunnel, port: 51871, protocol: UDP}, {name: nodeport, port: 30080, protocol: TCP}]}`)
	c.expect("Gateway gw", "http:Programmed=True/Programmed")
	c.expect("Gateway another", `http:Accepted=False/PortUnavailable free:Programmed=True/Programmed kubelet:Accepted=False/PortUnavailable
		tunnel:Accepted=False/PortUnavailable nodeport:Accepted=False/PortUnavailable`)
	expectYAML(t, c.row(routing.Gateways, "Gateway another").Gateway.Ports, "[{protocol: TCP, number: 81}]")

	c.apply(gatewayWith("{name: http, port: 82, protocol: HTTP}", "addresses: [{value: 198.51.100.1}]"))
	c.expect("Gateway gw", "Programmed=False/AddressNotUsable")
	c.expectAddresses("gw", "[]", "[10.96.0.9]")
	c.expect("Gateway another", "http:Programmed=True/Programmed")

	for i := range 20 {
		c.apply(node("n"+strconv.Itoa(i), "10.0.1."+strconv.Itoa(i+1)))
	}
	if n := len(c.gateway("another").Status.Addresses); n != maxAddresses {
		t.Errorf("the status has %d addresses", n)
	}
}

func TestLoadBalancerAssignsANodesAddress(t *testing.T) {
	c := newCluster(t, Config{}, node("a", "10.0.0.1"), gatewayWith(httpListener+", {name: ssh, port: 22, protocol: TCP}"))
	c.assign("gw", "[{ip: 192.0.2.1}]")
	c.expect("Gateway gw", "ssh:Programmed=True/Programmed")
	c.assign("gw", "[{ip: 10.0.0.1}]")
	c.expect("Gateway gw", "ssh:Accepted=False/PortUnavailable http:Programmed=True/Programmed")
	expectYAML(t, c.row(routing.Gateways, "Gateway gw").Gateway.NodeIPs, "[10.0.0.1]")
}

func TestStandaloneAddresses(t *testing.T) {
	const at = "addresses: [{value: 192.0.2.1}]"
	c := newCluster(t, standalone, gatewayWith(httpListener, at),
		"Gateway another: spec: {gatewayClassName: causeway, "+at+", listeners: ["+httpListener+", {name: ssh, port: 22, protocol: TCP}]}",
		"Gateway plain: spec: {gatewayClassName: causeway, listeners: ["+httpListener+"]}")
	c.expectAddresses("gw", "[192.0.2.1]", "[192.0.2.1]")
	expectYAML(t, c.row(routing.Announcements, "Gateway gw").Announcement.Addresses, "[192.0.2.1]")
	c.expect("Gateway another", "http:Accepted=False/PortUnavailable ssh:Programmed=True/Programmed")
	c.expect("Gateway plain", "Programmed=True/Programmed")
	if !c.row(routing.Gateways, "Gateway plain").Gateway.OnNodes || c.service("gw") != nil {
		t.Error("a Gateway without addresses should be on the nodes, and none should have a Service")
	}
}

func TestPortWithBothProtocolsOnAWS(t *testing.T) {
	for udpPort, want := range map[string]string{"80": "true", "53": ""} {
		c := newCluster(t, Config{}, gatewayWith(httpListener+", {name: udp, protocol: UDP, port: "+udpPort+"}"))
		if got := c.service("gw").Annotations[annotationAWSBothProtocols]; got != want {
			t.Errorf("with UDP on port %s, the annotation is %q", udpPort, got)
		}
	}
}

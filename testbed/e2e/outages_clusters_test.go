package e2e

import (
	"context"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv"
	"causeway/observe/diagnose/causes"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// These are the outages that come from mistakes between clusters. Their clients are
// in east, and their only backend in west.

// wantText waits for some text in an output, which must have no derived name.
func (o *outageRow) wantText(what, want string, output func() string) {
	o.Helper()
	o.await(what, func() error {
		if out := output(); !strings.Contains(out, want) || strings.Contains(out, "/derived-") {
			return fmt.Errorf("want %q, and no derived name, in:\n%s", want, out)
		}
		return nil
	})
}

func (o *outageRow) wantPrinted(cluster, command, want string) {
	o.Helper()
	o.wantText(command+" in "+cluster, want, func() string {
		out, err := o.cli(cluster, strings.Fields(command)...)
		return fmt.Sprint(out, err)
	})
}

func (o *outageRow) wantOnPage(path, want string) {
	o.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: matrixWait}
	o.wantText(path, want, func() string {
		response, err := client.Get(strings.TrimSuffix(o.ui, "/") + path)
		o.must(err)
		defer response.Body.Close()
		page, err := io.ReadAll(response.Body)
		o.must(err)
		return html.UnescapeString(markup.ReplaceAllString(string(page), " "))
	})
}

func (o *outageRow) remoteManifest() string {
	return o.serviceManifest(o.name, "pod: "+o.otherCluster().name, "")
}

// callInEast declares the row's Service in east, and sends it traffic.
func (o *outageRow) callInEast() {
	o.apply("east", o.remoteManifest())
	ip, err := o.platform.clusterIP(o.Context(), "east", o.name)
	o.must(err)
	o.traffic(netip.AddrPortFrom(ip, 80))
}

// differing replaces a part of west's manifest. status must then have some text.
func differing(inStatus, old, mistake string) func(*outageRow) {
	return func(o *outageRow) {
		o.apply("west", strings.Replace(o.remoteManifest(), old, mistake, 1))
		o.callInEast()
		o.Cleanup(func() { // status names only a few.
			_, err := o.platform.cli(context.WithoutCancel(o.Context()), "east", []string{"service", "delete", "default/" + o.name})
			o.must(err)
		})
		o.wantPrinted("east", "status --verbose", "service default/"+o.name+": ")
		o.wantPrinted("east", "status --verbose", inStatus)
	}
}

func noLocalService(o *outageRow) {
	o.apply("west", o.remoteManifest())
	o.awaitBackends(o.name)
	var conn net.PacketConn
	server := netip.AddrPortFrom(o.stranger.ip, 53)
	o.must(host.InNS(o.stranger.netns, func() (err error) {
		conn, err = net.ListenPacket("udp", server.String())
		return err
	}))
	o.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		w.WriteMsg(new(dns.Msg).SetRcode(query, dns.RcodeNameError))
	}))
	o.repeat(func(context.Context) { o.resolve(server, o.name+".default.svc.cluster.local.") })
	for _, command := range []string{"status", "troubleshoot pod/client -o json", "observe --failure unresolved"} {
		o.wantPrinted("east", command, "east has no such Service")
	}
	o.wantOnPage("/service?name=default/"+o.name, "DNS returned NXDOMAIN")
}

func peerWithoutAgents(o *outageRow) {
	service, crash := o.working(o.otherCluster(), "")
	for _, node := range []string{"node1", "node2"} {
		o.must(o.bed.Kill(o.Context(), testbed.Victim{Kind: "agent", Cluster: "west", Node: node}))
	}
	o.shown = "none of its agents"
	o.wantPrinted("east", "status --verbose", o.shown)
	o.must(crash())
	_, err := o.exec(o.otherCluster(), "ip", "link", "delete", "eth0")
	o.must(err)
	o.traffic(service)
	o.wantCause("east", []string{o.subject}, causes.PeerAgentsDown)
	o.wantLeadingCause(causes.PeerAgentsDown)
	o.wantPrinted("east", "troubleshoot "+o.subject, "cause: no agent of west")
	o.wantUnhealthy()
}

// export gives west a Service that is not global, and a ServiceExport for it.
func (o *outageRow) export() {
	o.apply("west", strings.Replace(o.remoteManifest(), `service.cilium.io/global: "true",`, "", 1),
		`{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: `+o.name+`}}`)
}

func exportedByName(o *outageRow) {
	o.export()
	var ip netip.Addr
	o.await("a request to the ServiceImport", func() (err error) {
		out, _ := o.platform.(kubePlatform).try("", "--context", "east", "get", "serviceimport", o.name,
			"-o", "jsonpath={.spec.ips[0]}")
		if ip, err = netip.ParseAddr(out); err != nil {
			return err
		}
		return o.reaches(o.client, netip.AddrPortFrom(ip, 80), o.otherCluster())
	})
	o.traffic(netip.AddrPortFrom(ip, 80))
	const shown = "default/exported.clusterset"
	for _, name := range []string{"default/exported", "exported.default.svc.clusterset.local"} {
		o.wantPrinted("east", "troubleshoot service/"+name, shown+": ok")
		o.wantPrinted("east", "service list "+name, shown)
		o.wantPrinted("east", "observe --to-service "+name, "via "+shown)
		o.wantPrinted("east", "policy explain client service/"+name+":80", "west/default/other-cluster")
		o.wantOnPage("/service?name="+name, "other-cluster")
		o.wantOnPage("/flows?service="+name, shown+" at "+ip.String())
	}
	o.wantPrinted("west", "troubleshoot "+o.subject, "default/exported: ok\n"+shown)
	o.wantPrinted("east", "bpf lb list", shown)
	o.wantOnPage("/services", shown)
}

func importOverQuota(o *outageRow) {
	o.applyPolicies("east", `{apiVersion: v1, kind: ResourceQuota, metadata: {name: full}, spec: {hard: {services: "0"}}}`)
	o.wantText("the quota", "quota: full", func() string {
		_, err := o.platform.(kubePlatform).try(o.remoteManifest(), "--context", "east", "create", "--dry-run=server", "-f", "-")
		return fmt.Sprint(err)
	})
	o.export()
	o.wantPrinted("east", "troubleshoot "+o.subject, "quota: full")
	o.wantCause("east", []string{o.subject}, causes.ImportFailed)
	o.wantOnPage("/service?name=default/"+o.name, "quota: full")
	o.wantUnhealthy()
}

func backendOutsidePodNetwork(o *outageRow) {
	// It is a machine of the test-bed, so that the test connections stay within it.
	o.listen(o.external.netns, o.port)
	o.applyPolicies("west", o.serviceManifest(o.name, "", ""), fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1,
  kind: EndpointSlice, metadata: {name: %s, labels: {kubernetes.io/service-name: %[1]s}}, addressType: IPv4,
  ports: [{port: %d}], endpoints: [{addresses: [%s]}]}`, o.name, o.port, o.external.ip))
	o.callInEast()
	o.shown = "west has backends that it cannot export"
	o.wantPrinted("east", "status --verbose", o.shown)
	o.wantCause("east", []string{o.subject}, causes.NotExported)
	o.wantCause("west", []string{o.subject}, causes.NotExported)
	o.wantUnhealthy()
}

func otherIngressController(o *outageRow) {
	o.working(o.otherCluster(), "")
	o.apply("east", `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web}, spec: {ingressClassName: other,
  rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: `+o.name+`, port: {number: 80}}}}]}}]}}`)
	o.wantCause("east", []string{o.subject}, causes.NotMirrored)
	o.declare(o.otherCluster().name, o.port, `service.cilium.io/global-sync-endpoint-slices: "true"`)
	o.awaitBackends(o.name)
}

// Where a peer's pods have alias IPs, their real IPs lead nowhere.
func TestOutagesWithAliasIPs(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Bed(t)
	parallel(t)
	mode := matrixModes["calico"]
	mode.AliasPodIPs = true
	bed := newMatrixVariant(t, "calico", mode)
	row := outageRows(bed, "--node", "east/node1", "--dir", bed.bed.Dir())
	row("real-ip", func(o *outageRow) {
		real := netip.AddrPortFrom(o.otherCluster().ip, backendPort)
		alias := o.address(o.client, o.otherCluster(), backendPort)
		hint := "the real IP of west/default/other-cluster; use " + alias.Addr().String()
		o.traffic(real)
		o.wantPrinted("east", "policy explain client "+real.String(), hint)
		o.wantPrinted("east", "observe --from-pod client", hint)
		o.wantCause("east", []string{"pod/client"}, causes.RealIP)
		o.wantCause("east", []string{"service/other-cluster"}, causes.RealIP)
		o.wantOnPage("/flows?failure=any", hint)
	})
	row("ip-block", func(o *outageRow) {
		o.enforce("west", fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: block},
  spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: %s/32}}]}]}}`, o.client.ip))
		alias := o.address(o.otherCluster(), o.client, backendPort).Addr()
		for _, cluster := range []string{"east", "west"} {
			o.wantPrinted(cluster, "policy explain east/default/client west/default/other-cluster:8080",
				"the real IP of east/default/client, but west sees it as "+alias.String())
		}
	})
}

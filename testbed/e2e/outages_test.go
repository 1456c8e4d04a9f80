package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/diagnose/causes"
	"causeway/testbed"
)

// outages lists ordinary outages. inject starts one, with its clients' traffic.
var outages = []struct {
	name   string
	inject func(*outageRow)
	// causes has the one to be named, and then other true ones.
	causes []causes.ID
}{
	{"wrong-target-port", wrongTargetPort(""), is(causes.PortClosed)},
	{"l7-wrong-target-port", wrongTargetPort(withL7), is(causes.PortClosed)},
	{"wrong-selector", wrongSelector(""), is(causes.NoBackend)},
	{"l7-wrong-selector", wrongSelector(withL7), is(causes.NoBackend)},
	{"wrong-service-port", func(o *outageRow) {
		service, _ := o.working(o.otherNode(), "")
		o.shown = "Traffic to "
		o.traffic(netip.AddrPortFrom(service.Addr(), o.port))
	}, is(causes.WrongPort)},

	{"egress-denial", denial("", "east", "client", "egress: [{toEndpoints: "+anyCluster("stranger")+"}]"), is(causes.EgressDenied)},
	{"ingress-denial", denial("", "west", "backend", onlyFromStranger), is(causes.IngressDenied)},
	{"proxied-denial", func(o *outageRow) {
		denial(withL7, "west", "backend", onlyFromStranger)(o)
		o.wantCause("west", []string{o.subject}, causes.IngressDenied)
		o.wantCause("east", []string{o.subject, "--from", "pod/client"}, causes.IngressDenied)
	}, is(causes.IngressDenied)},
	{"http-egress-rule", denial("", "east", "client", "egress: [{toEndpoints: "+anyCluster("backend")+", "+onlyPost+"}]"), is(causes.EgressDenied)},
	{"http-ingress-rule", denial("", "west", "backend", "ingress: [{fromEndpoints: "+anyCluster("client")+", "+onlyPost+"}]"), is(causes.IngressDenied)},
	{"dns-rule", func(o *outageRow) {
		o.working(o.otherNode(), "")
		o.serveDNS(o.stranger)
		o.enforce("east", ciliumAbout("client", `egress: [{toEndpoints: `+anyCluster("backend")+`}, {toEndpoints: `+anyCluster("stranger")+
			`, toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*.example"}]}}]}]`))
		o.shown = "stranger"
		o.repeat(func(context.Context) {
			o.resolve(netip.AddrPortFrom(o.stranger.ip, 53), o.name+".default.svc.cluster.local.")
		})
	}, is(causes.DNSDenied)},

	{"crashed-backend", func(o *outageRow) {
		service, crash := o.working(o.otherNode(), "")
		// Without a record of the success, a crash looks like a port that was never open.
		o.wantPrinted("east", fmt.Sprint("observe --type connection --state answered --port ", o.port), "east/node1 → east/node2")
		o.must(crash())
		o.traffic(service)
	}, is(causes.BackendStopped)},
	{"crash-in-response", misbehaving(withL7, func(w http.ResponseWriter, _ *http.Request) {
		w.Write(make([]byte, 100))
		http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}), is(causes.BackendReset)},
	{"server-errors", misbehaving(withL7, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}), is(causes.BackendError)},
	{"hanging-backend", func(o *outageRow) {
		o.pollBackoff = 2 * time.Second
		misbehaving(withL7, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })(o)
	}, is(causes.BackendSlow)},
	{"pod-firewall", func(o *outageRow) {
		service, _ := o.working(o.otherNode(), "")
		_, err := o.exec(o.otherNode(), "nft",
			fmt.Sprintf("table inet outage { chain in { type filter hook input priority 0; tcp dport %d drop; }; }", o.port))
		o.must(err)
		o.traffic(service)
	}, is(causes.BackendSilent)},

	{"bad-mesh-route", func(o *outageRow) {
		service, _ := o.working(o.otherNode(), "")
		o.apply("east", o.route(`group: "", kind: Service, name: `+o.name+`, port: 80`, "misspelled"))
		o.traffic(service)
	}, is(causes.RouteInvalid)},
	{"bad-gateway-route", func(o *outageRow) {
		o.behindGateway("protocol: HTTP", "misspelled", nil)
	}, is(causes.RouteInvalid)},
	{"expired-listener", func(o *outageRow) {
		o.working(o.otherNode(), "")
		expired := newSignedPair(o.T, time.Now().Add(-time.Minute), inspectedName)
		o.apply("east", expired.secret(o.name))

		// It would otherwise be in the status of all later rows.
		renewed := newSignedPair(o.T, time.Now().Add(time.Hour), inspectedName).secret(o.name)
		o.Cleanup(func() { o.must(o.platform.apply(context.WithoutCancel(o.Context()), "east", []string{renewed})) })
		o.behindGateway("protocol: HTTPS, tls: {certificateRefs: [{name: "+o.name+"}]}", o.name, trusting(expired))
	}, is(causes.CertificateExpired)},
	{"expired-origin", expiredOrigin, is(causes.CertificateExpired)},

	{"not-shared", differing("does not share", `"true",`, `"true", service.cilium.io/shared: "false"`), is(causes.NotShared)},
	{"not-global", differing("global", `service.cilium.io/global: "true",`, ""), is(causes.NotGlobal)},
	{"port-name-differs", differing("web 80/TCP", "{port: 80,", "{name: web, port: 80,"), is(causes.PortsDiffer)},
	{"port-number-differs", differing("81/TCP", "{port: 80,", "{port: 81,"), is(causes.PortsDiffer)},
	{"namespace-differs", differing("west has other/", "metadata: {", "metadata: {namespace: other, "), is(causes.NamespaceDiffers)},
	{"family-differs", differing("IPv6 only", "[IPv4]", "[IPv6]"), is(causes.IPFamilyDiffers)},
	{"no-local-service", noLocalService, is(causes.NameNotResolved)},

	{"blocked-tunnel", func(o *outageRow) {
		service, _ := o.working(o.otherCluster(), "")
		o.breakNetwork(o.bed.Partition(o.Context(), testbed.Partition{
			A: "east/node1", B: "west/node2", Port: testbed.Port{Protocol: "UDP", Number: 51871}, Loss: 100,
		}))
		o.shown = "cannot reach west/node2"
		o.traffic(service)
	}, is(causes.NodeUnreachable, causes.PacketsLost)},
	{"narrow-node-path", func(o *outageRow) {
		o.respond(func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 100<<10)) })
		service, _ := o.working(o.otherNode(), "")
		o.breakNetwork(o.bed.SetMTU(o.Context(), "east/node1", "east/node2", 1300))
		o.shown = "the MTU within this cluster is reduced"
		o.pollBackoff = 2 * time.Second
		o.traffic(service)
	}, is(causes.MTUReduced, causes.MTUBlackHole)}, // the latter until the agent has adapted
	{"narrow-peer-path", func(o *outageRow) {
		service, _ := o.working(o.otherCluster(), "")
		o.breakNetwork(o.bed.SetMTU(o.Context(), "east", "west", 1400))
		o.shown = "the MTU to cluster west is reduced"
		o.traffic(service)
	}, is(causes.MTUReduced, causes.MTUBlackHole)}, // the latter until the agent has adapted
}

func is(ids ...causes.ID) []causes.ID { return ids }

var (
	onlyFromStranger = "ingress: [{fromEndpoints: " + anyCluster("stranger") + "}]"
	onlyPost         = `toPorts: [{ports: [{port: "PORT", protocol: TCP}], rules: {http: [{method: POST}]}}]`
)

// TestOutages injects one outage at a time. The overview must show it, and
// troubleshoot must name its cause and no other. Each row also runs alone.
func TestOutages(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Bed(t)
	parallel(t)
	bed := newMatrixBed(t, "cni")
	row := outageRows(bed, "--node", "east/node1", "--dir", bed.bed.Dir())
	row("healthy", healthyUnderLoad)
	for _, outage := range outages {
		row(outage.name, func(o *outageRow) {
			outage.inject(o)
			o.wantCause("east", []string{o.subject}, outage.causes...)
			o.wantLeadingCause(outage.causes...)
			o.wantUnhealthy()
		})
	}
	row("repaired", func(o *outageRow) {
		wrongTargetPort("")(o)
		o.wantCause("east", []string{o.subject}, causes.PortClosed)
		o.declare(o.otherCluster().name, o.port, "")
		o.await("the end of the outage", func() error {
			if d, out := o.diagnose("east", o.subject); !d.OK || !strings.Contains(out, string(causes.Over)) {
				return errors.New(out)
			}
			return nil
		})
	})
	row("peer-without-agents", peerWithoutAgents) // last, because it deletes a pod
}

// In chained mode, the flows of an ordinary Service end at its cluster IP.
func TestKubernetesOutagesBehindKubeProxy(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	parallel(t)
	bed := newMatrixBed(t, "chained")
	row := outageRows(bed, "--kubeconfig", bed.bed.Kubeconfig(), "--context", "east")
	check := func(name string, cause causes.ID, inject func(*outageRow)) {
		row(name, func(o *outageRow) {
			o.local = true
			o.shown = "Service default/" + name
			inject(o)
			o.wantCause("east", []string{o.subject}, cause)
			o.wantLeadingCause(cause)
			o.wantUnhealthy()
		})
	}
	row("healthy", func(o *outageRow) {
		o.local = true
		service, _ := o.working(o.otherNode(), "")
		o.traffic(service)
		o.await("the Service's flows", func() error {
			out, err := o.cli("east", "observe", "--to-service", "default/healthy")
			if !strings.Contains(out, "default/client") || !strings.Contains(out, "east/default/healthy.svc") {
				return errors.Join(err, errors.New(out))
			}
			return err
		})
		d, out := o.diagnose("east", o.subject, "--from", "pod/client")
		if !d.OK || len(d.Causes) > 0 || !strings.Contains(out, "connected to "+service.String()) {
			o.Errorf("troubleshoot %s:\n%s", o.subject, out)
		}
	})
	check("wrong-target-port", causes.PortClosed, func(o *outageRow) {
		o.working(o.otherNode(), "")
		o.traffic(o.declare(o.otherNode().name, o.port+1000, ""))
	})
	check("wrong-selector", causes.NoBackend, wrongSelector(""))
	check("ingress-denial", causes.IngressDenied, func(o *outageRow) {
		service, _ := o.working(o.backends[0], "")
		o.enforce("east", ciliumAbout("backend", onlyFromStranger))
		o.traffic(service)
	})
	row("exported", exportedByName)
	row("over-quota", importOverQuota)
	row("not-exported", backendOutsidePodNetwork)
	row("other-ingress", otherIngressController)
}

// healthyUnderLoad covers conditions that are not faults: client errors, and a
// policy that admits the client but not the nodes.
func healthyUnderLoad(o *outageRow) {
	l7, _ := o.working(o.otherCluster(), withL7)
	l4 := o.service("healthy-l4", "app: backend", "")
	o.awaitBackends("healthy-l4")
	o.pollBackoff = matrixWait
	o.enforce("west", ciliumAbout("backend", "ingress: [{fromEndpoints: "+anyCluster("client")+"}]"))
	o.respond(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			http.NotFound(w, r)
		}
	})
	o.await("the overview before the load", func() error {
		if text := o.health(); !strings.Contains(text, healthyTitle) {
			return errors.New(text)
		}
		return nil
	})
	o.repeat(func(ctx context.Context) {
		for range 5 {
			o.request(ctx, o.client, l4, nil, "/bytes/50000")
			o.request(ctx, o.client, l7, nil, "/")
			o.request(ctx, o.client, l7, nil, "/missing")
		}
	})
	for _, subject := range []string{o.subject, "service/healthy-l4", "pod/client", o.subject} {
		d, out := o.diagnose("east", subject)
		if !d.OK || d.Failing() != nil || (subject != "pod/client" && len(d.RuledOut) < 3) {
			o.Errorf("troubleshoot %s:\n%s", subject, out)
		}
		// A failure would stay in it for a minute, which is longer than this waits.
		var text string
		if !testenv.Poll(20*time.Second, func() bool { text = o.health(); return strings.Contains(text, healthyTitle) }) {
			o.Errorf("the overview after troubleshoot %s: %s", subject, text)
		}
	}
	out, _ := o.cli("east", "troubleshoot", o.subject)
	o.Log(out)
}

func wrongTargetPort(annotations string) func(*outageRow) {
	return func(o *outageRow) {
		o.working(o.otherCluster(), annotations)
		o.traffic(o.declare(o.otherCluster().name, o.port+1000, annotations))
	}
}

func wrongSelector(annotations string) func(*outageRow) {
	return func(o *outageRow) { o.traffic(o.declare("misspelled", o.port, annotations)) }
}

// denial gives an app's pods in a cluster rules that omit the client's requests.
func denial(annotations, cluster, app, rules string) func(*outageRow) {
	return func(o *outageRow) {
		service, _ := o.working(o.otherCluster(), annotations)
		o.enforce(cluster, ciliumAbout(app, strings.Replace(rules, "PORT", fmt.Sprint(o.port), 1)))
		o.traffic(service)
	}
}

func misbehaving(annotations string, h http.HandlerFunc) func(*outageRow) {
	return func(o *outageRow) {
		service, _ := o.working(o.otherCluster(), annotations)
		o.respond(h)
		o.traffic(service)
	}
}

func (o *outageRow) route(parent, backend string) string {
	return fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: %s},
  spec: {parentRefs: [{%s}], rules: [{backendRefs: [{name: %s, port: 80}]}]}}`, o.name, parent, backend)
}

// behindGateway makes a Gateway the subject, and sends it requests from outside.
func (o *outageRow) behindGateway(listener, backend string, wrap func(net.Conn) net.Conn) {
	o.apply("east", fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: %s},
  spec: {gatewayClassName: causeway, listeners: [{name: web, port: %d, %s}]}}`, o.name, o.port, listener),
		o.route("name: "+o.name, backend))
	o.subject = "gateway/" + o.name
	at := netip.AddrPortFrom(o.nodeIP("east", "node1"), o.port)
	o.await("the listener", func() error { return o.connected(nil, at, func(net.Conn) error { return nil }) })
	o.repeat(func(ctx context.Context) { o.request(ctx, nil, at, wrap, "/") })
}

func trusting(p signedPair) func(net.Conn) net.Conn {
	config := &tls.Config{ServerName: inspectedName, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM([]byte(p.ca))
	return func(conn net.Conn) net.Conn { return tls.Client(conn, config) }
}

// expiredOrigin also checks that a bundle has the reason and the policy, and no key.
func expiredOrigin(o *outageRow) {
	origin := newSignedPair(o.T, time.Now().Add(-time.Minute), inspectedName)
	presented := o.newCertificate()
	serveOrigin(o.T, o.otherNode().netns, goodPort, origin)
	service := o.declare(o.otherNode().name, goodPort, "")
	o.enforce("east", inspectingPolicy(origin, presented)...)
	o.repeat(func(ctx context.Context) { o.request(ctx, o.client, service, trusting(presented), "/") })
	o.wantCause("east", []string{o.subject}, causes.CertificateExpired)

	client := o.bed.Client("east", "node1")
	defer client.Close()
	var bundle bytes.Buffer
	o.must(client.BundleWithProfile(o.Context(), &bundle, 0))
	files := untar(o.T, &bundle)
	for name, want := range map[string]string{
		"failures.jsonl": "certificate has expired", "proxy-log.txt": "certificate has expired",
		"policies/rules.json": "app=client",
	} {
		if !bytes.Contains(files[name], []byte(want)) {
			o.Errorf("the bundle's %s lacks %q:\n%s", name, want, files[name])
		}
	}
	for name, data := range files {
		if bytes.Contains(data, []byte(strings.Split(presented.key, "\n")[2])) {
			o.Errorf("the bundle's %s has a private key", name)
		}
	}
}

// breakNetwork takes the result of a fault, and heals it when the row ends.
func (o *outageRow) breakNetwork(err error) {
	o.must(err)
	o.Cleanup(func() {
		ctx := context.WithoutCancel(o.Context())
		o.must(o.bed.HealAll(ctx))
		client := o.bed.Client("east", "node1")
		defer client.Close()
		testenv.Succeeds(o.T, "the healed network", func() error {
			status, err := client.Status(ctx)
			if err == nil && (!status.OK || status.Peers[0].Out.Narrowed) {
				err = fmt.Errorf("after healing: %v", status.ProblemDetails)
			}
			return err
		})
	})
}

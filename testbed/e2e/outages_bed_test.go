package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/observe/diagnose/causes"
	"causeway/testbed/internal/host"
)

// outageRow is one row of TestOutages. Its Service and backend port are its own,
// because the failures of earlier rows stay in the records.
type outageRow struct {
	*matrixBed
	name string
	port uint16
	// ui is the URL of the overview.
	ui string
	// subject is troubleshoot's argument, and shown is text that the overview must have.
	subject, shown string
	// pollBackoff is how long a client waits for a response.
	pollBackoff time.Duration
	// local makes the row's Service an ordinary one, which only east has.
	local bool
	// handler serves the backends' requests.
	handler atomic.Pointer[http.HandlerFunc]
}

// outageRows starts the UI with some flags, and returns a function that runs one
// row.
func outageRows(bed *matrixBed, uiFlags ...string) func(name string, test func(*outageRow)) {
	ui, _ := startUI(bed.T, append([]string{"ui"}, uiFlags...)...)
	port := uint16(8100)
	return func(name string, test func(*outageRow)) {
		port++
		bed.part(name, func(m *matrixBed) {
			for _, cluster := range []string{"east", "west"} {
				m.await("the end of the last row's policies", func() error {
					_, err := m.cli(cluster, "policy", "status", "--wait")
					return err
				})
			}
			test(&outageRow{
				matrixBed: m, name: name, port: port, ui: ui, subject: "service/" + name, shown: "default/" + name,
				pollBackoff: matrixTimeout,
			})
		})
	}
}

// The backends of a matrixBed.
func (o *outageRow) otherNode() *matrixPod    { return o.backends[1] }
func (o *outageRow) otherCluster() *matrixPod { return o.backends[2] }

func (o *outageRow) respond(h http.HandlerFunc) { o.handler.Store(&h) }

// serve runs the row's application in a pod, and returns a function that crashes it.
func (o *outageRow) serve(p *matrixPod) (crash func() error) {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h := o.handler.Load(); h != nil {
			(*h)(w, r)
		}
	})}
	o.must(host.InNS(p.netns, func() error {
		l, err := net.Listen("tcp", fmt.Sprint(":", o.port))
		if err == nil {
			go server.Serve(l)
		}
		return err
	}))
	o.Cleanup(func() { server.Close() })
	return server.Close
}

const withL7 = "service.cilium.io/lb-l7: enabled"

// declare applies the row's Service, and returns its address in east.
func (o *outageRow) declare(pod string, targetPort uint16, annotations string) netip.AddrPort {
	manifest := strings.Replace(o.serviceManifest(o.name, "pod: "+pod, annotations),
		fmt.Sprint("targetPort: ", backendPort), fmt.Sprint("targetPort: ", targetPort), 1)
	if o.local {
		manifest = strings.Replace(manifest, `service.cilium.io/global: "true", `, "", 1)
	} else {
		o.apply("west", manifest)
	}
	o.apply("east", manifest)
	ip, err := o.platform.clusterIP(o.Context(), "east", o.name)
	o.must(err)
	return netip.AddrPortFrom(ip, 80)
}

// awaitBackends sends no client's traffic, whose failure would be a second outage.
func (o *outageRow) awaitBackends(service string) {
	o.await("the backends of "+service, func() error {
		_, err := o.cli("east", "troubleshoot", "service/"+service)
		return err
	})
}

// working starts the application in a pod, behind a Service that the client reaches.
func (o *outageRow) working(p *matrixPod, annotations string) (service netip.AddrPort, crash func() error) {
	crash, service = o.serve(p), o.declare(p.name, o.port, annotations)
	o.awaitBackends(o.name)
	o.await("a request before the outage", func() error {
		return o.connected(o.client, service, func(conn net.Conn) error {
			if _, err := servedOn(conn, "/"); err != nil || annotations != withL7 {
				return err
			}
			out, err := o.cli("east", "observe", "--to-service", "default/"+o.name, "--type", "request")
			if !strings.Contains(out, "GET") {
				return errors.Join(err, errors.New("the proxy has recorded no request"))
			}
			return err
		})
	})
	return service, crash
}

// repeat runs an action of a client five times a second, until the row ends.
func (o *outageRow) repeat(action func(context.Context)) {
	ctx, cancel := context.WithCancel(o.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for wait.Sleep(ctx, 200*time.Millisecond) {
			running.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, o.pollBackoff)
				defer cancel()
				action(ctx)
			})
		}
	})
	o.sockets["east/node1"]() // so that its cleanup comes after this one
	o.Cleanup(func() { cancel(); running.Wait() })
}

// request sends one on a new connection, which wrap may encrypt.
func (o *outageRow) request(
	ctx context.Context, from *matrixPod, to netip.AddrPort, wrap func(net.Conn) net.Conn, path string,
) error {
	conn, err := o.dialContext(ctx, from, "tcp", to)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if wrap == nil {
		_, err = roundTrip(conn, "GET", path)
	} else {
		_, err = roundTrip(wrap(conn), "GET", path)
	}
	return err
}

// traffic has the client send requests until the row ends.
func (o *outageRow) traffic(to netip.AddrPort) {
	o.repeat(func(ctx context.Context) { o.request(ctx, o.client, to, nil, "/") })
}

// diagnosed is the JSON output of troubleshoot.
type diagnosed struct {
	OK bool
	causes.Report
}

func (o *outageRow) diagnose(cluster string, args ...string) (d diagnosed, out string) {
	out, err := o.cli(cluster, append([]string{"troubleshoot", "-o", "json"}, args...)...)
	if decodeErr := json.NewDecoder(strings.NewReader(out)).Decode(&d); decodeErr != nil || d.OK != (err == nil) {
		o.Fatalf("troubleshoot %s: %v, %v\n%s", args, err, decodeErr, out)
	}
	return d, out
}

// wantCause waits until troubleshoot names the first of the causes. At no time may
// it name one that is not among them.
func (o *outageRow) wantCause(cluster string, args []string, trueCauses ...causes.ID) {
	o.Helper()
	o.await(fmt.Sprintf("troubleshoot %s in %s", args, cluster), func() error {
		d, out := o.diagnose(cluster, args...)
		var named []causes.ID
		for _, c := range d.Causes {
			if c.Impact != causes.Failing && c.Impact != causes.Degraded {
				continue
			}
			named = append(named, c.ID)
			if c.ID != causes.Unknown && !slices.Contains(trueCauses, c.ID) {
				o.Fatalf("troubleshoot %s in %s names a false cause: %+v\n%s", args, cluster, c, out)
			}
			if c.ID == trueCauses[0] {
				o.Logf("%s: %s [%s]", c.Impact, c.Text, c.ID)
			}
		}
		if !slices.Contains(named, trueCauses[0]) || slices.Contains(named, causes.Unknown) {
			return fmt.Errorf("it names %v, want %s\n%s", named, trueCauses[0], out)
		}
		return nil
	})
}

// wantLeadingCause waits until the first three lines of troubleshoot or status name a true cause.
func (o *outageRow) wantLeadingCause(trueCauses ...causes.ID) {
	o.Helper()
	o.await("the cause in the first three lines", func() error {
		var outputs string
		for _, command := range [][]string{{"troubleshoot", o.subject}, {"status"}} {
			out, _ := o.cli("east", command...)
			lead := firstLines(out)
			if slices.ContainsFunc(trueCauses, func(id causes.ID) bool { return strings.Contains(lead, "["+string(id)+"]") }) {
				o.Logf("%s:\n%s", command[0], lead)
				return nil
			}
			outputs += out
		}
		return fmt.Errorf("none of %v leads:\n%s", trueCauses, outputs)
	})
}

func firstLines(out string) string {
	lines := strings.SplitAfter(out, "\n")
	return strings.Join(lines[:min(len(lines), 3)], "")
}

var (
	healthSection = regexp.MustCompile(`(?s)id="health"[^>]*>(.*?)</section>`)
	markup        = regexp.MustCompile(`(<[^>]*>|\s)+`)
)

const healthyTitle = "The mesh is healthy"

// health returns the text of the overview's verdict and problems.
func (o *outageRow) health() string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: matrixWait}
	response, err := client.Get(o.ui)
	o.must(err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	o.must(err)
	section := healthSection.FindSubmatch(page)
	if section == nil {
		o.Fatalf("the overview has no health section:\n%s", page)
	}
	return html.UnescapeString(markup.ReplaceAllString(string(section[1]), " "))
}

// wantUnhealthy waits for this row's outage in the overview. Its verdict alone
// would not do, because it remembers the row before for a minute.
func (o *outageRow) wantUnhealthy() {
	o.Helper()
	o.await("the overview", func() error {
		if text := o.health(); strings.Contains(text, healthyTitle) || !strings.Contains(text, o.shown) {
			return fmt.Errorf("want a problem with %q: %s", o.shown, text)
		}
		return nil
	})
}

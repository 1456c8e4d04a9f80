package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/observe/api"
	"causeway/observe/diagnose/causes"
	"causeway/testbed"
)

// cartDeployment takes the port of its readiness probe. With a wrong one, no pod is ready.
const cartDeployment = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: cart},
  spec: {strategy: {type: Recreate}, selector: {matchLabels: {pod: cart}}, template: {metadata: {labels: {pod: cart}},
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: app, image: debian,
      command: [clustermesh, testbed, serve, --name, cart],
      readinessProbe: {tcpSocket: {port: %d}, periodSeconds: 1, timeoutSeconds: 10}}]}}}}`

const (
	westFirst       = `causeway.io/failover: "west,east"`
	failedOverAlert = "CausewayServiceFailedOver"
)

// TestKubernetesOnCall has the CLI, Kubernetes, the UI and Prometheus tell one story.
func TestKubernetesOnCall(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Tools(t, "prometheus")
	parallel(t)
	bed := newMatrixBed(t, "cni-k8s")
	row := outageRows(bed, "--kubeconfig", bed.bed.Kubeconfig(), "--context", "east")
	row("failing", failingClusterIsAnEvent)
	row("flapping", flappingIsDamped)
	row("cart", twoOutagesAndTheirRepair)
}

func twoOutagesAndTheirRepair(o *outageRow) {
	alerts := (&mesh{T: o.T, bed: o.bed}).watchedWith(install.Rules, new(atomic.Bool))
	for _, cluster := range []string{"east", "west"} {
		o.apply(cluster, fmt.Sprintf(cartDeployment, backendPort))
	}
	service := o.service(o.name, "pod: cart", westFirst)
	o.awaitServedByWest()
	o.traffic(service)

	west := testbed.Victim{Kind: "cluster", Cluster: "west"}
	o.must(o.bed.Kill(o.Context(), west))
	o.wantLead("status", `^east: problems\n  - west is unreachable, for \d\S+ \(reported by all \d nodes\) \[peer-disconnected\]\n`)
	o.await("one cause in status", func() error {
		out, _ := o.cli("east", "status")
		top, _, _ := strings.Cut(out, "\n\n")
		if strings.Count(top, "\n  - ") != 1 {
			return errors.New(out)
		}
		return nil
	})
	o.wantLead("troubleshoot west", `^west: no packets get through.*\n.*began \d\S+ ago`)
	o.wantLead("troubleshoot "+o.subject, `failed over to east.*\n.*began \d\S+ ago|west is unreachable`)
	o.wantPrinted("east", "top", "west is unreachable, for ")
	o.wantAlert(alerts, true)
	o.must(o.bed.Start(o.Context(), west))
	o.wantAlert(alerts, false)
	o.wantStory("unreachable", "again")

	o.apply("west", fmt.Sprintf(cartDeployment, backendPort+1))
	o.wantLead("status", `^east: ok, but 1 Service has failed over\n.*default/cart failed over to east, \d\S+ ago: west has no ready backend`)
	o.wantAlert(alerts, true)
	o.apply("west", fmt.Sprintf(cartDeployment, backendPort))
	o.wantAlert(alerts, false)
	story := o.wantStory("west is unreachable", "served by west again", "west has no ready backend", "served by west again")

	// The story must outlive every agent that saw it.
	for _, verb := range []string{"restart", "status"} {
		_, err := o.kubernetes().try("", "--context", "east", "-n", "causeway-system", "rollout", verb, "daemonset/causeway-agent")
		o.must(err)
	}
	for _, message := range story {
		o.wantPrinted("west", "events svc/cart", withoutLength(message))
		o.wantOnPage("/service?name=default/cart", withoutLength(message))
	}
	o.wantPrinted("east", "events", "west is back after")

	for _, command := range []string{"events", "events cart"} {
		out, _ := o.cli("east", strings.Fields(command)...)
		o.Logf("%s:\n%s", command, out)
	}
	o.Log(o.kubernetes().try("", "--context", "east", "describe", "service", "cart"))
}

func failingClusterIsAnEvent(o *outageRow) {
	var broken atomic.Bool
	o.respond(func(w http.ResponseWriter, r *http.Request) {
		local := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr).AddrPort().Addr().Unmap()
		if broken.Load() && local == o.otherCluster().ip {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	for _, backend := range o.backends {
		o.serve(backend)
	}

	manifest := strings.Replace(o.serviceManifest(o.name, "app: backend", withL7+", "+westFirst),
		fmt.Sprint("targetPort: ", backendPort), fmt.Sprint("targetPort: ", o.port), 1)
	o.apply("west", manifest)
	o.apply("east", manifest)
	ip, err := o.platform.clusterIP(o.Context(), "east", o.name)
	o.must(err)
	o.awaitServedByWest()
	o.traffic(netip.AddrPortFrom(ip, 80))

	broken.Store(true)
	o.wantStory("failed over to east: its backends in west are failing")
	o.wantLeadingCause(causes.ClusterFailing, causes.BackendError)
	broken.Store(false)
	o.wantStory("are failing", "served by west again")
}

func flappingIsDamped(o *outageRow) {
	o.service(o.name, "app: backend", westFirst)
	o.awaitServedByWest()

	const flaps = 12
	for range flaps {
		o.apply("west", o.serviceManifest(o.name, "app: nothing", westFirst))
		o.wantFailedOver(true)
		o.apply("west", o.serviceManifest(o.name, "app: backend", westFirst))
		o.wantFailedOver(false)
	}

	o.await("the Event about flapping", func() error {
		events := o.kubernetesEvents()
		if len(events) == 0 || len(events) > flaps || !strings.Contains(events[len(events)-1], "is flapping") {
			return fmt.Errorf("the Service has the Events %q", events)
		}
		return nil
	})
}

func (o *outageRow) awaitServedByWest() { o.wantPrinted("east", "service list "+o.name, "100% west") }

// wantFailedOver waits until both of east's nodes agree.
func (o *outageRow) wantFailedOver(want bool) {
	for _, node := range []string{"node1", "node2"} {
		client := o.bed.Client("east", node)
		defer client.Close()
		o.await("the Services in the status of "+node, func() error {
			s, err := client.Status(o.Context())
			if err == nil && slices.ContainsFunc(s.Services, func(e api.Event) bool { return e.Service == "default/"+o.name }) != want {
				err = fmt.Errorf("it has %+v", s.Services)
			}
			return err
		})
	}
}

// wantLead waits until the first three lines of a command in east match a pattern.
func (o *outageRow) wantLead(command, pattern string) {
	o.Helper()
	o.await(command, func() error {
		out, _ := o.cli("east", strings.Fields(command)...)
		lead := firstLines(out)
		if !regexp.MustCompile(pattern).MatchString(lead) {
			return fmt.Errorf("the first three lines do not match %s:\n%s", pattern, out)
		}
		o.Logf("%s:\n%s", command, lead)
		return nil
	})
}

func (o *outageRow) wantAlert(p *prometheus, want bool) {
	o.Helper()
	o.await(failedOverAlert, func() error {
		firing, err := p.values(`ALERTS{alertname="` + failedOverAlert + `",alertstate="firing",client_cluster="east",` +
			`service="default/` + o.name + `",lost_cluster="west"}`)
		if err == nil && (len(firing) > 0) != want {
			err = fmt.Errorf("it has %d alerts", len(firing))
		}
		return err
	})
}

// wantStory waits until the failovers and recoveries of the row's Service in east contain
// the parts, one each, and Kubernetes has the same messages. It returns them.
func (o *outageRow) wantStory(parts ...string) (story []string) {
	o.Helper()
	o.await("the Service's events", func() error {
		out, err := o.cli("east", "events", o.name, "-o", "json")
		if err != nil {
			return err
		}
		var history api.History
		o.must(json.NewDecoder(strings.NewReader(out)).Decode(&history))

		story = nil
		for _, e := range history.Events {
			if e.Cluster == "east" && e.Service != "" && e.Kind != api.EventMoved {
				story = append(story, e.Message)
			}
		}
		if !slices.EqualFunc(story, parts, strings.Contains) {
			return fmt.Errorf("got %q, want %q", story, parts)
		}

		// Nodes may differ by a second about the length of an outage.
		sameEvent := func(a, b string) bool { return withoutLength(a) == withoutLength(b) }
		if events := o.kubernetesEvents(); !slices.EqualFunc(events, story, sameEvent) {
			return fmt.Errorf("Kubernetes has %q, and the history %q", events, story)
		}
		return nil
	})
	return story
}

func withoutLength(message string) string {
	text, _, _ := strings.Cut(message, " after ")
	return text
}

// kubernetesEvents returns the messages about the row's Service's failovers in east.
func (o *outageRow) kubernetesEvents() (messages []string) {
	out, err := o.kubernetes().try("", "--context", "east", "get", "events", "--sort-by=.firstTimestamp",
		"--field-selector=involvedObject.kind=Service,involvedObject.name="+o.name,
		"-o", `jsonpath={range .items[*]}{.reason} {.message}{"\n"}{end}`)
	o.must(err)
	for line := range strings.Lines(out) {
		reason, message, _ := strings.Cut(strings.TrimSpace(line), " ")
		if slices.Contains([]string{"FailedOver", "Recovered", "Moved", "Flapping"}, reason) {
			messages = append(messages, message)
		}
	}
	return messages
}

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/observe/diagnose/causes"
)

// TestEvidence covers the faults that no table shows: those that only a proxy sees, and those
// that time alone causes.
func TestEvidence(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Bed(t)
	parallel(t)
	bed := newMatrixBed(t, "cni")
	row := outageRows(bed, "--node", "east/node1", "--dir", bed.bed.Dir())
	row("replaced", replacedProxyIsNoRecovery)
	row("expiring", certificateExpires)
}

func replacedProxyIsNoRecovery(o *outageRow) {
	var broken atomic.Bool
	o.respond(func(w http.ResponseWriter, _ *http.Request) {
		if broken.Load() {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	for _, backend := range o.backends {
		o.serve(backend)
	}

	manifest := strings.Replace(o.serviceManifest(o.name, "app: backend", withL7),
		fmt.Sprint("targetPort: ", backendPort), fmt.Sprint("targetPort: ", o.port), 1)
	o.apply("west", manifest)
	o.apply("east", manifest)
	ip, err := o.platform.clusterIP(o.Context(), "east", o.name)
	o.must(err)
	o.awaitBackends(o.name)
	o.traffic(netip.AddrPortFrom(ip, 80))

	broken.Store(true)
	o.awaitEvent(api.EventServiceDown)

	// Each new proxy starts without a verdict. Together they outlast a poll and the time to settle.
	client := o.bed.Client("east", "node1")
	defer client.Close()
	for began := time.Now(); time.Since(began) < 10*time.Second; {
		_, err := client.UpgradeL7(o.Context())
		o.must(err)
	}
	o.wantPrinted("east", "status", "default/"+o.name+" is down")

	repaired := time.Now()
	broken.Store(false)
	for _, e := range o.awaitEvent(api.EventRecovered) {
		if e.Kind == api.EventRecovered && e.At.Before(repaired) {
			o.Errorf("%s before the repair: %s", repaired.Sub(e.At), e.Message)
		}
	}
}

func certificateExpires(o *outageRow) {
	client := o.bed.Client("east", "node1")
	defer client.Close()
	name := "Secret/default/" + o.name

	o.working(o.otherNode(), "")
	pair := newSignedPair(o.T, time.Now().Add(20*time.Second), inspectedName)
	results, err := client.ApplyGatewayObjects(o.Context(), []byte(pair.secret(o.name)), "default")
	o.must(err)
	if !strings.Contains(fmt.Sprint(results[0].Problems), name+" expires at") {
		o.Errorf("apply does not warn: %q", results[0].Problems)
	}
	o.behindGateway("protocol: HTTPS, tls: {certificateRefs: [{name: "+o.name+"}]}", o.name, trusting(pair))

	o.wantPrinted("east", "status", "[gateway-certificate]")
	o.wantPrinted("east", "gateway list", name+" expire")
	o.awaitEvent(api.EventCertificateExpired)
	o.wantCause("east", []string{o.subject}, causes.CertificateExpired)
	o.wantPrinted("east", fmt.Sprintf("gateway explain https://%s:%d/", inspectedName, o.port), "refuse the certificate in "+name)
	if out, err := o.cli("east", "status"); err != nil {
		o.Errorf("one tenant's certificate fails the node: %v\n%s", err, out)
	}

	var metrics strings.Builder
	o.must(client.Metrics(o.Context(), &metrics))
	for _, want := range []string{
		`causeway_certificate_expiring{certificate="` + name + `"} 1`,
		`causeway_certificate_expiry_timestamp_seconds{certificate="` + name + `"}`,
	} {
		if !strings.Contains(metrics.String(), want) {
			o.Errorf("the metrics lack %s", want)
		}
	}

	o.apply("east", newSignedPair(o.T, time.Now().Add(time.Hour), inspectedName).secret(o.name))
	o.awaitEvent(api.EventCertificateRenewed)
	if out, _ := o.cli("east", "status"); strings.Contains(out, "gateway-certificate") {
		o.Errorf("after the renewal:\n%s", out)
	}
}

// awaitEvent waits until the last of east's events about the row's Service or certificate has
// a kind, and returns them all.
func (o *outageRow) awaitEvent(kind api.EventKind) (story []api.Event) {
	o.Helper()
	o.await("an event of the kind "+string(kind), func() error {
		out, err := o.cli("east", "events", o.name, "--scope", "cluster", "-o", "json")
		if err != nil {
			return err
		}
		var history api.History
		o.must(json.NewDecoder(strings.NewReader(out)).Decode(&history))

		story = slices.DeleteFunc(history.Events, func(e api.Event) bool { return !strings.HasSuffix(e.Subject(), "/"+o.name) })
		if len(story) == 0 || story[len(story)-1].Kind != kind {
			return errors.New(out)
		}
		return nil
	})

	for _, e := range story {
		o.Log(e.At.Format(time.TimeOnly), e.Message)
	}
	return story
}

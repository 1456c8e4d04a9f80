package causes

import (
	"strings"
	"testing"
	"time"

	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

// servedIn changes the backend of a request.
func servedIn(to flow.End, e event) event {
	return func(at time.Time) flowjoin.Item {
		item := e(at)
		item.Record.Destination = to
		return item
	}
}

func TestWhyRequestsHaveOrHaveNotMoved(t *testing.T) {
	local := pod("east", "cart-2", "10.1.0.9", 8080)
	bad := request(web, "/", 500, "")
	good := request(web, "/", 200, "")
	impatient := request(scanner, "/", 0, "client gone")

	for name, c := range map[string]struct {
		annotation, value, want string
		traffic                 func(*scene)
	}{
		"moved": {want: "west fails most requests, so they have moved to east", traffic: func(s *scene) {
			s.every(20, 15, bad)
			s.ongoing(servedIn(local, good))
		}},
		"strict":  {lb.AnnotationFailoverStrict, "true", "because of causeway.io/failover-strict", nil},
		"off":     {lb.AnnotationL7OutlierFailures, "0", `l7-outlier-failures is "0"`, nil},
		"weights": {lb.AnnotationClusters, "west=1,east=0", "gives no other cluster a weight", nil},
		"everywhere": {lb.AnnotationFailoverStrict, "true", "they fail in west too", func(s *scene) {
			s.ongoing(bad, servedIn(local, bad))
		}},
		"L4": {want: "keeps its share because its pods are ready", traffic: func(s *scene) {
			s.ongoing(connection(web, cart0, refused))
		}},
		"L4, moved": {want: "west refuses most connections, so they move", traffic: func(s *scene) {
			s.ongoing(connection(web, cart0, func(c *flow.Connection) {
				refused(c)
				c.Egress.Moved = true
			}))
		}},
		"one impatient client": {lb.AnnotationFailoverStrict, "true", "", func(s *scene) {
			s.every(2, 2, good)
			s.ongoing(impatient, impatient, impatient, impatient)
		}},
	} {
		s := newScene()
		s.Service.Declared[0].Annotations = map[string]string{c.annotation: c.value}
		s.Service.Backends = append(s.Service.Backends, api.Backend{Cluster: "east"})
		if c.traffic == nil {
			s.ongoing(bad)
		} else {
			c.traffic(s)
		}

		var texts []string
		for _, cause := range Find(s.Evidence).Causes {
			if cause.ID == ClusterFailing {
				texts = append(texts, cause.Text)
			}
		}
		if got := strings.Join(texts, "; "); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestStalledBodiesFailAndQuietWatchesDoNot(t *testing.T) {
	served := func(at time.Time) flowjoin.Item {
		item := request(web, "/chat", 200, "")(at)
		item.Record.Total.ReplyBytes = 100
		return item
	}

	watches := newScene()
	stalls := newScene()
	watches.ongoing(request(web, "/chat", 200, "client gone"), request(web, "/chat", 499, "client gone"), served)
	stalls.ongoing(request(web, "/chat", 200, "backend stalled"))
	if quiet, slow := summary(Find(watches.Evidence)), summary(Find(stalls.Evidence)); quiet != "" || slow != "failing backend-slow" {
		t.Errorf("quiet watches give %q, and stalled bodies %q", quiet, slow)
	}
}

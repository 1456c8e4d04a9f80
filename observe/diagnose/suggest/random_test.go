package suggest

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/observe/flow"
	"causeway/policy"
)

func pick[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

// randomPod returns a new revision of one of a few workloads. Their labels differ
// in style, and web and worker have the same name label.
func randomPod(random *rand.Rand, cluster, namespace string) flow.End {
	labels := map[string][]string{
		"cart": {"app=cart"}, "db": {"app.kubernetes.io/name=db", "app.kubernetes.io/instance=1e3"},
		"web": {"app=store", "role=web"}, "worker": {"app=store", "role=worker"}, "batch": {"team=no", "queue=0x1f"},
	}
	name := pick(random, "cart", "db", "web", "worker", "batch")
	revision := random.Uint32()
	return pod(cluster+"/"+namespace+"/"+name, append(labels[name], fmt.Sprint("pod-template-hash=h", revision),
		fmt.Sprint("app.kubernetes.io/version=v", revision), policy.ServiceAccountLabel+"=default")...)
}

// randomCall has a pod of east/shop at one end or both. Its outcome depends only on
// the workloads and the port, as it would under policies.
func randomCall(random *rand.Rand, kind string, outcomes map[string]fate) call {
	own := randomPod(random, "east", "shop")
	other := randomPod(random, pick(random, "east", "east", "west"), pick(random, "shop", "shop", "bank"))
	host := 1 + random.IntN(3)
	if random.IntN(2) == 0 {
		other = pick(random, world(fmt.Sprint("198.51.100.", host)), world(fmt.Sprint("2001:db8::", host)),
			onNode(identity.RemoteNode, "node2", "192.0.2.2"), onNode(identity.Ingress, "node2", "10.0.2.2"))
	}
	c := call{from: other, to: own, port: pick(random, "80/TCP", "443/TCP", "443/UDP", "5000/SCTP", "8/ICMPv4")}
	if random.IntN(2) == 0 {
		c.from = own
		c.to = other
		if random.IntN(5) == 0 {
			c.to = world(fmt.Sprint("203.0.113.", host), fmt.Sprintf("api%d.example.com", host))
		}
	}
	if kind == policy.KindNetworkPolicy && c.port == "8/ICMPv4" {
		c.port = "22/TCP"
	}
	describe := func(e flow.End) string {
		if isPod(e.Who) {
			return e.Cluster + e.Namespace + e.Workload
		}
		return e.IP.String()
	}
	key := describe(c.from) + " " + describe(c.to) + c.port
	if _, known := outcomes[key]; !known {
		possible := []fate{works, works, works}
		if isPod(c.from.Who) {
			possible = append(possible, deniedAtSource)
		}
		if isPod(c.to.Who) {
			possible = append(possible, deniedAtDestination)
		}
		if strings.HasSuffix(c.port, "TCP") {
			possible = append(possible, isRefused)
		}
		outcomes[key] = pick(random, possible...)
	}
	c.outcome = outcomes[key]
	return c
}

// nextRevision returns the pod after a rollout.
func nextRevision(e flow.End) flow.End {
	if !isPod(e.Who) {
		return e
	}
	labels := []string{}
	for key, value := range e.Labels {
		labels = append(labels, key+"="+value)
	}
	return pod(e.Cluster+"/"+e.Namespace+"/"+e.Workload,
		append(labels, "pod-template-hash=new", "app.kubernetes.io/version=9")...)
}

func TestRandomTraffic(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			o := Options{Kind: bothKinds[seed%2]}
			var calls []call
			for n, outcomes := 1+random.IntN(60), map[string]fate{}; len(calls) < n; {
				calls = append(calls, randomCall(random, o.Kind, outcomes))
			}
			records := recordsOf(calls...)
			s := suggestFor(t, o, records...)
			for _, c := range calls {
				s.want(c.outcome == works, c, call{from: nextRevision(c.from), to: nextRevision(c.to), port: c.port})
				s.want(false, call{from: c.from, to: c.to, port: "81/TCP"})
				if c.to.Cluster == "east" && c.to.Namespace == "shop" {
					for _, client := range []flow.End{
						pod("east/shop/new"), pod("east/new/cart"), pod("north/shop/cart"), world("198.51.100.99"),
					} {
						s.want(false, call{from: client, to: c.to, port: c.port})
					}
				}
			}

			shuffled := slices.Concat(records, records)
			random.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
			if again := suggestFor(t, o, shuffled...); !bytes.Equal(again.YAML, s.YAML) {
				t.Errorf("records in another order give\n%s\ninstead of\n%s", again.YAML, s.YAML)
			}
			if exported := suggestFor(t, o, viaHubble(t, records)...); !bytes.Equal(exported.YAML, s.YAML) {
				t.Errorf("Hubble's format gives\n%s\ninstead of\n%s", exported.YAML, s.YAML)
			}
		})
	}
}

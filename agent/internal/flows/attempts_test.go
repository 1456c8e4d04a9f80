package flows

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/flow"
)

// A script has a client's events, each as EVENT:FLOW, and pauses. The flows 1 and 9 are
// from its sockets' own ports, and the others from those of moved SYNs.
func TestMovedConnectionCountsOnce(t *testing.T) {
	const syn, rst, ack = 0x02, 0x04, 0x10
	for name, c := range map[string]struct{ script, want string }{
		"refused, then accepted":  {"open:1 refuse:1 move:1 open:2 accept:2", "2:ok"},
		"move in a later batch":   {"open:1 refuse:1 100ms move:1 open:2 accept:2", "2:ok"},
		"refused by all":          {"open:1 refuse:1 move:1 open:2 refuse:2", "2:refused"},
		"silent, then accepted":   {"open:1 1s move:1 open:2 accept:2 70s close:1", "2:ok"},
		"the first answers late":  {"open:1 1s move:1 open:2 accept:1 3s overdue:2 70s close:2", "1:ok"},
		"the last is silent":      {"open:1 1s move:1 open:2 3s overdue:2", "2:unanswered"},
		"all are silent in turn":  {"open:1 1s move:1 open:2 1s move:2 open:3 3s overdue:3 move:3 open:4 3s overdue:4", "3:unanswered"},
		"overdue before the move": {"open:1 3s overdue:1 1s move:1 open:2 3s overdue:2", "1:unanswered"},
		"denied for each backend": {"deny:1 1s deny:2 2s deny:3", "1:denied"},
		"two are denied":          {"deny:1 deny:9 1s deny:2 deny:3", "1:denied 9:denied"},
		"another gets in between": {"open:1 1s move:1 open:9 open:2 3s overdue:9 overdue:2", "9:unanswered 2:unanswered"},
		"each SYN is dropped":     {"open:1 drop:1 1s drop:1 2s drop:1 overdue:1", "1:dropped"},
		"the port is used again":  {"open:1 refuse:1 move:1 open:2 accept:2 1s open:1 accept:1", "2:ok 1:ok"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				n := newNode(t)
				n.run()
				flows := map[string]*datapath.FlowEvent{}
				for step := range strings.FieldsSeq(c.script) {
					if pause, err := time.ParseDuration(step); err == nil {
						time.Sleep(pause)
						continue
					}

					event, backend, _ := strings.Cut(step, ":")
					if event == "open" || flows[backend] == nil {
						flows[backend] = new(opened())
						flows[backend].Destination = address("240.2.1.9:" + backend)
						flows[backend].Source = address("10.1.1.5:200" + backend)
						if backend == "1" || backend == "9" {
							flows[backend].Source = address("10.1.1.5:4000" + backend)
						}
						flows[backend].Began = time.Now()
						flows[backend].Flags = syn
					}
					e := flows[backend]
					e.Time = time.Now()
					e.Kind = map[string]datapath.FlowKind{
						"open": datapath.FlowOpened, "refuse": datapath.FlowReset, "move": datapath.FlowUpdated,
						"accept": datapath.FlowEstablished, "overdue": datapath.FlowUpdated, "close": datapath.FlowClosed,
						"deny": datapath.FlowVerdict, "drop": datapath.FlowDropped,
					}[event]
					e.ReplyFlags |= map[string]uint8{"refuse": rst | ack, "accept": syn | ack}[event]
					e.Moved = (e.Moved || event == "move") && event != "accept"
					e.Verdict = datapath.PolicyDenied
					n.AddEvents([]datapath.FlowEvent{*e}, 0)
					e.Overdue = e.Overdue || event == "overdue" || (event == "move" && e.ReplyFlags == 0)
				}
				time.Sleep(time.Minute)

				var got []string
				for _, r := range n.recorded() {
					if count := r.Count(); count.Connection || count.Failure != "" {
						got = append(got, fmt.Sprint(r.Destination.Port, ":", cmp.Or(count.Failure, "ok")))
					}
				}
				n.expect(strings.Join(got, " "), c.want)

				counted := 0
				for _, joined := range flow.Join(n.recorded(), nil, time.Now()) {
					if joined.Counted() {
						counted++
					}
				}
				n.expect(counted, fmt.Sprint(len(got)))
			})
		})
	}
}

func TestDenialNamesTheBackendsServices(t *testing.T) {
	n := newNode(t)
	for name, port := range map[string]uint16{"shared": 8080, "private": 8080, "admin": 9090} {
		service := lb.Name{Namespace: "default", Name: name}
		put(n, n.cfg.Tables.Services, lb.Service{Cluster: "east", Name: service, Global: name == "shared", Shared: true})
		put(n, n.cfg.Tables.Targets, lb.Target{
			Port:    lb.PortKey{Service: service, Port: "80", Protocol: l4.TCP, Family: lb.IPv4},
			Address: address(clientAt).Addr(), Number: port, Cluster: "east", Node: "n1",
		})
	}
	put(n, n.cfg.Tables.Addresses, pod("10.1.1.6", otherID, "other-1", ""))

	for client, want := range map[string]string{"10.1.1.6:0": "[private shared]", "240.2.1.9:0": "[shared]"} {
		r := n.fromProxy(false, func(in *proxyrecord.Record) {
			*in = proxyrecord.Record{
				Protocol: proxyrecord.HTTP1, End: in.End, Redirected: true, Ingress: true, Denied: true,
				Client: address(client), Backend: address("10.1.1.5:8080"),
			}
		})
		n.expect(slices.Sorted(slices.Values(r.Destination.Services)), want)
	}
}

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
)

// Further kinds that a case counts under: by its client, its content, and the
// policy or rule that explain names.
const (
	kindExternalClient = "from an external client"
	kindNodeClient     = "from a node"
	kindIPv4, kindIPv6 = "IPv4", "IPv6"
	kindInspected      = "inspected TLS"
)

var diffKinds = []string{
	kindSameNode, kindOtherNode, kindOtherCluster, kindNode, kindExternalHost,
	kindSharedIP, kindClusterName, kindClusterIP, kindL7Service,
	kindRouteToService, kindRouteRewrite, kindNodePort,
	kindPoolAnnouncer, kindPoolElsewhere, kindGateway, kindNodeGateway, kindDNS,
	kindContestedName, kindRelayedCIDR, kindExternalClient, kindNodeClient, kindIPv4, kindIPv6,
	string(sendsTCP), string(sendsUDP), string(sendsHTTP), string(sendsHTTPS), kindInspected,
	"NetworkPolicy", "CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy", "ClusterNetworkPolicy",
}

// verdicts is both sides' view of a case.
type verdicts struct {
	diffCase
	answers []api.PolicyAnswer
	// noBackend is explain's error if it says that nothing serves the connection.
	noBackend error
	result    probeResult
}

func (v *verdicts) anyAllowed() bool {
	return slices.ContainsFunc(v.answers, func(a api.PolicyAnswer) bool { return a.Allowed })
}

// agree requires a response if explain allows a backend, and that explain allows
// the backend that has responded.
func (v *verdicts) agree() bool {
	if v.result.responder == "" {
		return !v.anyAllowed()
	}
	return slices.ContainsFunc(v.answers, func(a api.PolicyAnswer) bool {
		namesPod := strings.HasPrefix(a.To, "east/") || strings.HasPrefix(a.To, "west/")
		return a.Allowed && (a.To == v.result.responder || !namesPod)
	})
}

func (v *verdicts) kinds() []string {
	kinds := []string{v.kind, string(v.content), kindIPv4}
	if v.to.Addr().Is6() {
		kinds[2] = kindIPv6
	}
	if !inMesh(v.from) {
		kinds = append(kinds, kindExternalClient)
	} else if !v.from.isPod() {
		kinds = append(kinds, kindNodeClient)
	}
	if v.result.inspected {
		kinds = append(kinds, kindInspected)
	}
	for _, a := range v.answers {
		for _, side := range []api.PolicySide{a.Egress, a.Ingress} {
			kind, _, _ := strings.Cut(side.Policy, " ")
			if side.Allowed == (v.result.responder != "") && !slices.Contains(kinds, kind) {
				kinds = append(kinds, kind)
			}
		}
	}
	return kinds
}

func (v *verdicts) String() string {
	text := fmt.Sprintf("%s: %s\n    packets: %s", v.kind, v.diffCase, v.result)
	if v.noBackend != nil {
		text += fmt.Sprint("\n    explain: ", v.noBackend)
	}
	word := map[bool]string{true: "allowed", false: "denied"}
	for _, a := range v.answers {
		text += fmt.Sprintf("\n    explain: %s to %s:%d\n      egress: %s\n      ingress: %s",
			word[a.Allowed], a.To, a.Port, a.Egress.Why, a.Ingress.Why)
	}
	return text
}

// describeMismatches shows the first few of each kind.
func describeMismatches(all []*verdicts) string {
	const most = 4
	var lines []string
	count := map[string]int{}
	for _, v := range all {
		count[v.kind]++
		if count[v.kind] <= most {
			lines = append(lines, v.String())
		}
	}
	return strings.Join(append(lines, fmt.Sprintf("%d of %d mismatches shown", len(lines), len(all))), "\n")
}

type tally struct{ allowed, denied, mismatched int }

// comparison counts a run's cases by their packets' outcome.
type comparison struct {
	bed    *diffBed
	total  tally
	byKind map[string]*tally
}

func newComparison(b *diffBed) *comparison {
	c := &comparison{bed: b, byKind: map[string]*tally{}}
	for _, kind := range diffKinds {
		c.byKind[kind] = &tally{}
	}
	return c
}

// compare explains and probes the cases, and returns those that disagree.
func (c *comparison) compare(cases []diffCase) (mismatches []*verdicts) {
	all := c.explain(cases)
	c.probe(all)
	for _, v := range all {
		c.count(v)
		if !v.agree() {
			mismatches = append(mismatches, v)
		}
		if v.content == sendsQuery && v.result.responder != "" && slices.Contains(c.bed.applied.withDNS, v.from) {
			v.from.resolved[diffName{v.host, v.to.Addr().Is6()}] = true
		}
	}
	return mismatches
}

func (c *comparison) explain(cases []diffCase) (all []*verdicts) {
	b := c.bed
	var asking sync.WaitGroup
	slots := make(chan struct{}, 8)
	for _, one := range cases {
		v := &verdicts{diffCase: one}
		all = append(all, v)
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			var err error
			// A peer may be too slow to respond in time.
			for until, pace := time.Now().Add(mayTake), newPollBackoff(); ; {
				v.answers, err = b.ask(one)
				if err == nil || !strings.Contains(err.Error(), "query cluster") ||
					time.Now().After(until) || pace.pause(b.Context()) != nil {
					break
				}
			}
			if err != nil && strings.Contains(err.Error(), "has no backend") {
				v.noBackend = err
			} else if err != nil {
				b.Errorf("%s\n    %v", one, err)
			}
		})
	}
	asking.Wait()
	return all
}

func (b *diffBed) ask(c diffCase) (answers []api.PolicyAnswer, err error) {
	if !c.byCLI {
		return b.agents[c.agent].ExplainPolicy(b.Context(), c.question())
	}
	var out, errs bytes.Buffer
	argv := append(c.command(), "--dir", b.bed.Dir(), "-o", "json")
	code, err := b.bed.Exec(b.Context(), testbed.Target{}, argv, testbed.Stdio{Out: &out, Err: &errs})
	if err != nil || json.Unmarshal(out.Bytes(), &answers) != nil {
		return nil, fmt.Errorf("exit code %d, %v: %s", code, err, &errs)
	}
	if denied := slices.ContainsFunc(answers, func(a api.PolicyAnswer) bool { return !a.Allowed }); denied != (code == 1) {
		return nil, fmt.Errorf("exit code %d for %s", code, &out)
	}
	return answers, nil
}

// probe sends all cases at once. One that explain allows is repeated until it gets
// a response. The others stay open until all of those have one, and a little
// longer, so their timeout grows with the machine's load.
func (c *comparison) probe(all []*verdicts) {
	b := c.bed
	pollBackoff := mayTake
	if b.Failed() {
		pollBackoff /= 5 // Later rounds only add detail.
	}
	ctx, stop := context.WithCancel(b.Context())
	var allowed, denied sync.WaitGroup
	for _, v := range all {
		if v.anyAllowed() {
			allowed.Go(func() {
				v.result = b.probeUntil(v.diffCase, pollBackoff, func(r probeResult) bool { return r.responder != "" })
			})
		} else {
			denied.Go(func() { v.result = b.probe(ctx, v.diffCase) })
		}
	}
	allowed.Wait()
	_ = wait.SleepErr(ctx, silence/2)
	stop()
	denied.Wait()
}

func (c *comparison) count(v *verdicts) {
	tallies := []*tally{&c.total}
	for _, kind := range v.kinds() {
		if t := c.byKind[kind]; t != nil {
			tallies = append(tallies, t)
		}
	}
	for _, t := range tallies {
		if v.result.responder != "" {
			t.allowed++
		} else {
			t.denied++
		}
		if !v.agree() {
			t.mismatched++
		}
	}
}

// unexercised returns the kinds that were not both allowed and denied.
func (c *comparison) unexercised() []string {
	return slices.DeleteFunc(slices.Clone(diffKinds), func(kind string) bool {
		return c.byKind[kind].allowed > 0 && c.byKind[kind].denied > 0
	})
}

func (c *comparison) String() string {
	const row = "\n%-40s %8v %8v %11v"
	text := fmt.Sprintf("%d cases compared, %d mismatched", c.total.allowed+c.total.denied, c.total.mismatched)
	text += fmt.Sprintf(row, "KIND", "ALLOWED", "DENIED", "MISMATCHED")
	for _, kind := range diffKinds {
		t := c.byKind[kind]
		text += fmt.Sprintf(row, kind, t.allowed, t.denied, t.mismatched)
	}
	return text
}

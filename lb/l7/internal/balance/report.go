package balance

import (
	"slices"
	"strings"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance/internal/results"
)

// sharePeriod is the time over which least_latency's shares are reported, up to
// twice.
const sharePeriod = 2 * time.Second

// Shares returns each cluster's fraction of the new requests, and the reason.
func (p *Port) Shares() (shares map[string]float64, reason string) {
	shares, reason, _ = p.SharesWithCode()
	return shares, reason
}

// SharesWithCode is like Shares, and also returns the reason's code, as in lb.Decision.Code.
func (p *Port) SharesWithCode() (shares map[string]float64, reason, code string) {
	findings, moved := p.findings()
	explanation := p.explain(findings)
	if len(moved) > 0 {
		return moved, "failover: " + explanation, lb.CodeFailover
	}

	shares, reason, code = p.plannedShares()
	if explanation != "" {
		reason += "; " + explanation
	}
	return shares, reason, code
}

// FailingClusters returns the clusters that fail most of their requests, or did until
// moments ago. It leaves out one whose requests have yet to test another cluster, because
// the Service would seem to have none that works.
func (p *Port) FailingClusters() (clusters []string) {
	findings, _ := p.findings()
	for _, f := range findings {
		if f.State != results.Suspected || f.Stuck || len(f.AlsoFailing) > 0 {
			clusters = append(clusters, f.Cluster)
		}
	}
	return clusters
}

// findings is the tracker's summary, unless no other cluster could matter.
func (p *Port) findings() (findings []results.FailingCluster, moved map[string]float64) {
	if !p.Base().results.Steering() || (len(clustersOf(p.Endpoints())) < 2 && p.Route().Excluded == "") {
		return nil, nil
	}
	findings, moved = p.Base().results.Summary(p.table.now())

	// A cluster without a share has seen only retries of what failed elsewhere, or has
	// become unreachable since. Neither explains where requests go.
	planned, _, _ := p.plannedShares()
	return slices.DeleteFunc(findings, func(f results.FailingCluster) bool {
		return f.State == results.Suspected && planned[f.Cluster] == 0 && moved[f.Cluster] == 0
	}), moved
}

// explain says which clusters fail requests, and what keeps those from moving.
func (p *Port) explain(findings []results.FailingCluster) string {
	var parts, named []string
	for _, f := range findings {
		switch {
		case f.State == results.Returning:
			parts = append(parts, f.Cluster+" has recovered, and its requests are returning")
		case f.State == results.Moved && len(f.Full) > 0:
			parts = append(parts, f.Cluster+" fails most requests (more than "+strings.Join(f.Full, " and ")+" can serve)")
		case f.State == results.Moved:
			parts = append(parts, f.Cluster+" fails most requests")
		case !slices.Contains(named, f.Cluster):
			parts = append(parts, f.Cluster+" fails most requests, but "+p.obstacle(f))
			named = append(named, f.AlsoFailing...)
		}
	}
	return strings.Join(parts, "; ")
}

func (p *Port) obstacle(f results.FailingCluster) string {
	plan := p.plan.Load()
	switch {
	case len(f.AlsoFailing) > 0:
		return "they fail in " + strings.Join(f.AlsoFailing, " and ") + " too"
	case len(clustersOf(plan.all)) < 2:
		return "no other cluster within " + lb.AnnotationOnlyClusters + " has backends"
	case p.Route().Options.OutlierFailures == 0:
		return lb.AnnotationL7OutlierFailures + ` is "0"`
	case !f.Stuck:
		return "no other cluster has served them yet"
	case plan.strict && len(plan.reserve) > 0:
		return lb.AnnotationFailoverStrict + " keeps them there"
	case len(plan.reserve) > 0:
		return lb.AnnotationClusters + " gives " + strings.Join(plan.reserve, " and ") + " no weight"
	}
	return "no other cluster has a healthy backend that the clients may use"
}

// plannedShares is SharesWithCode without regard to the clusters' results.
func (p *Port) plannedShares() (shares map[string]float64, reason, code string) {
	plan := p.plan.Load()
	if plan.fastest != nil {
		shares, reason = plan.fastest.shares(p.table.elapsed())
		if len(shares) > 0 {
			return shares, reason, ""
		}
	}

	shares = map[string]float64{}
	for _, c := range plan.decision.Clusters {
		if c.Share > 0 {
			shares[c.Cluster] = c.Share
		}
	}
	return shares, plan.decision.Reason(), plan.decision.Code()
}

// shares returns nothing if the decision alone divides the requests.
func (f *fastest) shares(now time.Duration) (shares map[string]float64, reason string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.advance(now)
	// An unused cluster keeps its window, but is no reason for the shares.
	total := 0
	leads := make([]bool, len(f.pools))
	for i, p := range f.pools {
		if p.Share > 0 {
			leads[f.leader(i)] = true
		}
	}

	for i, p := range f.pools {
		picks := p.counts[0] + p.counts[1]
		total += picks
		switch {
		case reason != "" || !leads[i] || !p.Limited():
		case p.Failing():
			reason = "least latency: " + p.name() + " fails requests"
		default:
			reason = "least latency: " + p.name() + " is slower with more requests"
		}
	}

	shares = map[string]float64{}
	if reason != "" && total > 0 {
		for _, p := range f.pools {
			if picks := p.counts[0] + p.counts[1]; picks > 0 {
				shares[p.name()] += float64(picks) / float64(total)
			}
		}
		return shares, reason
	}

	reason = ""
	for i, p := range f.pools {
		if leader := f.pools[f.leader(i)]; p.Share > 0 {
			shares[leader.name()] += p.Share
			if leader != p {
				reason = "least latency: " + leader.name() + " is nearest"
			}
		}
	}

	if reason == "" {
		return nil, ""
	}
	return shares, reason
}

// advance expires the pools' counts. mu is held.
func (f *fastest) advance(now time.Duration) {
	age := now - f.period
	if age < sharePeriod {
		return
	}
	for _, p := range f.pools {
		p.counts = [2]int{0, p.counts[0]}
		if age >= 2*sharePeriod {
			p.counts[1] = 0
		}
	}
	f.period = now
}

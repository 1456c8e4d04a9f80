// Package migrate predicts what would change if Causeway ran alongside a cluster's
// Cilium or replaced it, and translates the configuration, for "clustermesh migrate
// check".
//
// [Files] and [Cluster] collect the input. The rest does no I/O. Of Secrets, a
// report has only the names and addresses of ClusterMesh's peers, and the Helm values
// that it is about.
//
// This package is not a stable API.
package migrate

import (
	"slices"

	"causeway/k8s/precheck"
)

// Report is the result of a check.
type Report struct {
	// Name is set for one of several clusters.
	Name string `json:"name,omitempty"`
	// Errors name the input that could not be checked. With any, the verdicts are unknown.
	Errors []string `json:"errors,omitempty"`
	// Recommendation says what to do, and Next is the command for that. The caller sets them.
	Recommendation string `json:"recommendation,omitempty"`
	Next           string `json:"next,omitempty"`
	// Alongside keeps Cilium as the CNI plugin, and Replace does not. A caller may
	// clear one.
	Alongside *Plan `json:"alongside,omitempty"`
	Replace   *Plan `json:"replace,omitempty"`
	// Unknown has the Helm values, settings and Cilium kinds without a rule.
	Unknown []string `json:"unknown,omitempty"`
	// Notes say what the check has assumed, or could not see.
	Notes []string `json:"notes,omitempty"`
	// Values names the sources of the Helm values, in the order in which they were merged.
	Values []string `json:"values,omitempty"`
	// Clusters has a report for each of several clusters. The plans then have only the
	// worst of their verdicts.
	Clusters []*Report `json:"clusters,omitempty"`

	// Meshed is set if the cluster is in a ClusterMesh.
	Meshed bool `json:"-"`
	// Pipe is a command that prints input without some of the errors.
	Pipe string `json:"-"`
	// Flags has those of the command that would resolve some errors, such as "--set KEY=VALUE".
	Flags []string `json:"-"`
	Mesh  Mesh     `json:"-"`
}

// Mesh describes a cluster in ClusterMesh, for "migrate mesh".
//
// In files without its values, a mesh is recognized by "cilium clustermesh enable" in a script, or
// by a cluster ID together with a global Service.
type Mesh struct {
	Cluster string
	Peers   []string
	// Namespaces has the global ones, or is nil if that is the default.
	Namespaces []string
	// Nodes counts those that can run an agent.
	Nodes     int
	Encrypted bool
	// Proxies names the configurations of Cilium's Envoy that have a global Service as a backend.
	Proxies []string
	// InstallFlags equal the file AlongsideValues.
	InstallFlags []string
}

// Plan is the outcome of one way to adopt Causeway.
type Plan struct {
	Verdict precheck.Verdict `json:"verdict"`
	// Findings has the worst first.
	Findings []Finding `json:"findings,omitempty"`
	// Untested names the setups of Cilium in use with which the plan has never been run.
	Untested []string `json:"untested,omitempty"`
	// Files has the translated configuration by file name, unless there are errors.
	Files map[string]string `json:"files,omitempty"`
}

// The names in [Plan.Files].
const (
	AlongsideValues = "values-alongside.yaml"
	ReplaceValues   = "values-replace.yaml"
	Peerings        = "peerings.yaml"
	MetalLB         = "metallb.yaml"
	ServicePatches  = "service-patches.yaml"
)

// Finding is one reason for a verdict.
type Finding struct {
	Verdict precheck.Verdict `json:"verdict"`
	// Subject is an object or a setting, and Source its place in the input.
	Subject string `json:"subject"`
	Source  string `json:"source,omitempty"`
	Message string `json:"message"`
	// OnlyWithPeerings means that it does not apply to clusters that the CLI connects.
	OnlyWithPeerings bool `json:"-"`
}

// Passed reports whether each cluster has a plan that can be followed as it is. With
// strict, that must hold for all plans, and nothing may differ or be unknown or untested.
func (r *Report) Passed(strict bool) bool {
	if r.Clusters != nil {
		return !slices.ContainsFunc(r.Clusters, func(cluster *Report) bool { return !cluster.Passed(strict) })
	}

	plans := slices.DeleteFunc([]*Plan{r.Alongside, r.Replace}, func(p *Plan) bool { return p == nil })
	switch {
	case len(r.Errors) > 0:
		return false
	case strict:
		return len(r.Unknown) == 0 && !slices.ContainsFunc(plans, func(p *Plan) bool { return p.Verdict != works || p.Untested != nil })
	}
	return len(plans) == 0 || slices.ContainsFunc(plans, func(p *Plan) bool { return !p.Verdict.Fails(false) })
}

// rewrite changes all text that may quote the input.
func (r *Report) rewrite(change func(string) string) {
	for _, texts := range [][]string{r.Errors, r.Unknown, r.Notes, r.Values} {
		for i, text := range texts {
			texts[i] = change(text)
		}
	}

	for _, p := range []*Plan{r.Alongside, r.Replace} {
		for i := range p.Findings {
			f := &p.Findings[i]
			f.Subject, f.Message = change(f.Subject), change(f.Message)
		}
		for name, text := range p.Files {
			p.Files[name] = change(text)
		}
	}
}

// subject is what a finding is about.
type subject struct {
	name, source string
	// peering is set for what concerns only the Peering objects.
	peering bool
}

func (p *Plan) add(v precheck.Verdict, of subject, message string) {
	p.Findings = append(p.Findings, Finding{
		Verdict: v, Subject: of.name, Source: of.source, Message: message, OnlyWithPeerings: of.peering,
	})
}

func (p *Plan) conclude() {
	seen := map[Finding]int{}
	p.Findings = slices.DeleteFunc(p.Findings, func(f Finding) bool {
		seen[f]++
		return seen[f] > 1
	})
	slices.SortStableFunc(p.Findings, func(a, b Finding) int { return b.Verdict.Rank() - a.Verdict.Rank() })
	p.Verdict = works
	if len(p.Findings) > 0 {
		p.Verdict = p.Findings[0].Verdict
	}
}

// include takes another cluster's verdict if that is worse, and its untested setups.
func (p *Plan) include(other *Plan) {
	if other.Verdict.Rank() > p.Verdict.Rank() {
		p.Verdict = other.Verdict
	}

	for _, name := range other.Untested {
		if !slices.Contains(p.Untested, name) {
			p.Untested = append(p.Untested, name)
		}
	}
}

package manifests

import (
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/manifest"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// Result is what became of one object.
type Result struct {
	routing.ID
	// Action is created, configured, unchanged or deleted.
	Action     string   `json:"action"`
	ClusterIPs []string `json:"clusterIPs,omitempty"`
	Warnings   []string `json:"warnings,omitempty"`

	part manifest.Parts
}

// OfPolicies converts an agent's response.
func OfPolicies(response []api.PolicyResult, err error) (all []Result, _ error) {
	for _, r := range response {
		id := routing.ID{Kind: r.Kind, Namespace: r.Namespace, Name: r.Name}
		all = append(all, Result{ID: id, Action: r.Action, part: manifest.Policies})
	}
	return all, err
}

// OfGateways converts an agent's response.
func OfGateways(response []api.GatewayObject, err error) (all []Result, _ error) {
	for _, r := range response {
		all = append(all, Result{ID: routing.ID(r.ObjectRef), Action: r.Action, Warnings: r.Problems, part: manifest.Gateways})
	}
	return all, err
}

// OfServices converts an agent's response.
func OfServices(response []api.ServiceResult, err error) (all []Result, _ error) {
	for _, r := range response {
		id := routing.ID{Kind: r.Kind(), Namespace: r.Service.Namespace, Name: r.Service.Name}
		result := Result{ID: id, Action: r.Action, ClusterIPs: r.ClusterIPs, part: manifest.Services}
		for _, m := range r.Mistakes {
			result.Warnings = append(result.Warnings, m.Message)
		}
		all = append(all, result)
	}
	return all, err
}

// subject names the object as the commands of its part do.
func (r Result) subject() string {
	switch {
	case r.Kind == routing.KindService:
		return "service " + r.Namespace + "/" + r.Name
	case r.part == manifest.Gateways:
		return api.ObjectRef(r.ID).String()
	}
	return r.ID.String()
}

// report is the output of a command.
type report struct {
	DryRun  bool      `json:"dryRun,omitempty"`
	Objects []Result  `json:"objects"`
	Skipped []skipped `json:"skipped,omitempty"`
}

type skipped struct {
	APIVersion string `json:"apiVersion"`
	routing.ID
	Source string `json:"source"`
}

// newReport lists an object once, even if two parts have it.
func newReport(set *manifest.Set, results []Result, c *Change) report {
	r := report{DryRun: c.dryRun}

	at := map[routing.ID]int{}
	for _, result := range results {
		i, listed := at[result.ID]
		switch {
		case result.Action == api.NotFound:
		case !listed:
			at[result.ID] = len(r.Objects)
			r.Objects = append(r.Objects, result)
		default:
			first := &r.Objects[i]
			first.part |= result.part
			first.Warnings = append(first.Warnings, result.Warnings...)
			if first.Action != result.Action {
				first.Action = "configured"
			}
		}
	}

	for _, d := range set.Services {
		i, listed := at[routing.ID{Kind: routing.KindService, Namespace: d.Name.Namespace, Name: d.Name.Name}]
		if listed && !c.Deleting {
			r.Objects[i].Warnings = append(r.Objects[i].Warnings, d.Warnings...)
		}
	}
	for _, o := range set.Skipped {
		r.Skipped = append(r.Skipped, skipped{o.APIVersion, o.ID, o.Source})
	}
	return r
}

func (r report) print(e *cli.Env, format render.Format) error {
	if format != render.FormatTable {
		return render.Encode(e.Out, format, r, false)
	}

	for _, o := range r.Objects {
		line := o.subject() + " " + o.Action
		if len(o.ClusterIPs) > 0 {
			line += " at " + strings.Join(o.ClusterIPs, ", ")
		}
		if r.DryRun {
			line += " (dry run)"
		}
		fmt.Fprintln(e.Out, render.Printable(line))

		for _, warning := range o.Warnings {
			e.Warnf("%s: %s", render.Printable(o.subject()), render.Printable(warning))
		}
	}
	return nil
}

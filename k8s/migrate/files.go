package migrate

import (
	"cmp"
	"context"
	"slices"

	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate/internal/gitops"
	"causeway/k8s/migrate/internal/settings"
)

// Files checks the Helm values and manifests in files, directories, and stdin for the
// path "-". Malformed input is in the report. If the files configure several
// clusters, each has a report in [Report.Clusters].
func Files(ctx context.Context, paths []string, from manifestfile.Options, o Options) (*Report, error) {
	found, err := gitops.Find(ctx, paths, gitops.Options{
		Stdin: from.Stdin, Progress: from.Progress, Set: o.Set, Variables: o.Variables, SkipOptional: o.AssumeDefaults,
	})
	if err != nil {
		return nil, err
	}

	var reports []*Report
	for _, in := range found {
		c, err := newCheck(o)
		if err != nil {
			return nil, err
		}
		c.addInstallation(in)
		reports = append(reports, c.run())
	}

	if len(reports) == 1 {
		return reports[0], nil
	}
	return combine(reports), nil
}

func (c *check) addInstallation(in gitops.Installation) {
	c.fromFiles = true
	c.Name = in.Name
	c.Values = in.Read
	c.Notes = in.Notes
	c.inputNotes = slices.Clone(in.Notes)
	c.settingsCommand = in.Command
	c.Notes = append(c.Notes, "Only the objects in the files count. Add the policies, Services, workloads and "+
		"Cilium's resources, or check the cluster")

	c.unread = len(in.Problems) > 0
	for _, p := range in.Problems {
		c.fail(subject{}, p.Text)
		c.Pipe = cmp.Or(c.Pipe, p.Command)
	}

	c.chartVersion = parseVersion(in.Version)
	c.hasValues = in.Values != nil
	c.cilium.AddValues(settings.Origin{Locate: in.Locate}, in.Values)
	if in.MeshCommand != "" {
		c.mesh = subject{name: "cilium clustermesh enable", source: in.MeshCommand}
	}
	if in.OpenShift != "" {
		c.both(blocked, subject{name: "CiliumConfig", source: in.OpenShift}, "Causeway does not support OpenShift")
	}

	for _, o := range in.Objects {
		c.addObject(o)
	}
}

// combine returns a report with the worst verdicts of several clusters, and all errors.
func combine(clusters []*Report) *Report {
	all := &Report{Clusters: clusters, Alongside: &Plan{Verdict: works}, Replace: &Plan{Verdict: works}}
	for _, r := range clusters {
		all.Alongside.include(r.Alongside)
		all.Replace.include(r.Replace)
		all.Unknown = append(all.Unknown, r.Unknown...)
		for _, problem := range r.Errors {
			all.Errors = append(all.Errors, r.Name+": "+problem)
		}
	}

	slices.Sort(all.Unknown)
	all.Unknown = slices.Compact(all.Unknown)
	return all
}

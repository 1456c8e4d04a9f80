package servicecmd

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/shell"
	"causeway/k8s/migrate"
	"causeway/k8s/precheck"
)

// A migrationAdvisor adds the recommendation and the next command to a report.
type migrationAdvisor struct {
	options *migrateCheckOptions
	cmd     *cobra.Command
	context string
}

func (a migrationAdvisor) advise(report *migrate.Report) {
	for _, r := range clusterReports(report) {
		r.Recommendation, r.Next = a.adviceFor(r)
	}
	if report.Clusters == nil {
		return
	}

	// The first cluster that fails decides what is next.
	first := slices.IndexFunc(report.Clusters, func(r *migrate.Report) bool { return !r.Passed(false) })
	report.Recommendation = fmt.Sprintf("The input has %d installations of Cilium, and each has a plan that it can follow.", len(report.Clusters))
	report.Next = report.Clusters[max(0, first)].Next
	if first >= 0 {
		report.Recommendation = fmt.Sprintf("The input has %d installations of Cilium. Begin with %s: %s",
			len(report.Clusters), report.Clusters[first].Name, report.Clusters[first].Recommendation)
	}
}

func canFollow(p *migrate.Plan) bool { return p != nil && !p.Verdict.Fails(false) }

func (a migrationAdvisor) adviceFor(r *migrate.Report) (recommendation, next string) {
	switch {
	case len(r.Errors) > 0:
		return a.adviceForErrors(r)
	case canFollow(r.Alongside):
		recommendation = "Run Causeway alongside Cilium."
		if r.Meshed {
			recommendation = `Run Causeway alongside Cilium, and take over from ClusterMesh with "clustermesh migrate mesh".`
		}
		return recommendation + caveats(r.Alongside), a.installCommand(r, migrate.AlongsideValues)
	case canFollow(r.Replace):
		recommendation = "Replace Cilium in a new cluster." + caveats(r.Replace)
		if r.Alongside != nil {
			recommendation += " To run alongside Cilium instead, first resolve " + blockersOf(r.Alongside) + "."
		}
		return recommendation, a.installCommand(r, migrate.ReplaceValues)
	case r.Alongside != nil:
		return "Do not migrate yet. To run alongside Cilium, first resolve " + blockersOf(r.Alongside) + ".", a.again()
	}
	return "Do not migrate yet. To replace Cilium, first resolve " + blockersOf(r.Replace) + ".", a.again()
}

func (a migrationAdvisor) adviceForErrors(r *migrate.Report) (recommendation, next string) {
	const unknown = "The verdict is unknown, because some input was not checked. "
	switch {
	case r.Pipe != "":
		command := r.Pipe + " | clustermesh migrate check -f -" + a.flags("filename", "set", "var")
		return unknown + "Add what is named below, or check the output of this command.", command
	case r.Flags != nil:
		return unknown + "Fill in the missing values.", a.again() + " " + strings.Join(r.Flags, " ")
	}
	return unknown + "Correct what is named below, and check again.", a.again()
}

func caveats(p *migrate.Plan) (text string) {
	if p.Verdict == precheck.Differs {
		text = " Read the actions below first."
	}
	if p.Untested != nil {
		text += " This setup is untested, so try it in a test cluster."
	}
	return text
}

// blockersOf names the first subject that fails a plan, and counts the others.
func blockersOf(p *migrate.Plan) string {
	var subjects []string
	for _, f := range p.Findings {
		if f.Verdict.Fails(false) && !slices.Contains(subjects, f.Subject) {
			subjects = append(subjects, f.Subject)
		}
	}

	if len(subjects) == 1 {
		return subjects[0]
	}
	return subjects[0] + " and " + render.Plural(len(subjects)-1, "other blocker")
}

func (a migrationAdvisor) installCommand(r *migrate.Report, values string) string {
	switch {
	case r.Meshed && values == migrate.AlongsideValues && (a.options.dir != "" || a.options.files == nil):
		contexts := append([]string{cmp.Or(a.context, r.Mesh.Cluster)}, r.Mesh.Peers...)
		if r.Mesh.Peers == nil {
			contexts = append(contexts, "PEER")
		}
		return "clustermesh migrate mesh --context " + strings.Join(contexts, " --context ") + " --install -- --image IMAGE"
	case a.options.dir == "":
		return a.again() + " --output-dir causeway"
	}
	return "helm install causeway deploy/helm/causeway --namespace causeway-system --create-namespace --values " +
		shell.Quote(filepath.Join(a.options.dir, r.Name, values)) + " --set image=IMAGE"
}

// again returns the command line of this check.
func (a migrationAdvisor) again() string { return "clustermesh migrate check" + a.flags() }

// flags returns those that the user has given, except some, and those about the output's form.
func (a migrationAdvisor) flags(except ...string) (text string) {
	a.cmd.Flags().Visit(func(f *pflag.Flag) {
		name := "--" + f.Name
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}

		switch {
		case slices.Contains(except, f.Name) || f.Name == "output":
			return
		case f.Name == "context" || f.Name == "all-contexts":
			name = "--context"
			values = []string{a.context}
		case f.Name == "filename":
			name = "-f"
		case f.Value.Type() == "bool":
			text += " " + strings.TrimSuffix(name+"="+values[0], "=true")
			return
		}

		for _, value := range values {
			text += " " + name + " " + shell.Quote(value)
		}
	})
	return text
}

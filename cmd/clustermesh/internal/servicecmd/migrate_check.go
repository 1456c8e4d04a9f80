package servicecmd

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s"
	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate"

	"github.com/spf13/cobra"
)

// NewMigrateCommand returns "migrate". execute runs another command line.
func NewMigrateCommand(e *cli.Env, execute func(context.Context, []string) error) *cobra.Command {
	return cli.ParentCommand("migrate", "Plan and run a migration from Cilium",
		"  clustermesh migrate check --context east", newMigrateCheckCommand(e), newMigrateMeshCommand(e, execute))
}

type migrateCheckOptions struct {
	migrate.Options
	files, variables []string
	plan, dir        string
	strict, force    bool
	format           render.Format
}

var migrationPlans = []string{"both", "alongside", "replace"}

func newMigrateCheckCommand(e *cli.Env) *cobra.Command {
	o := migrateCheckOptions{format: render.FormatTable,
		UnsupportedNode: k8s.UnsupportedNode}
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Report what would change alongside Cilium or in its place",
		Long: `Report what would change if Causeway ran alongside a cluster's Cilium, and if it replaced it in
a new cluster. It reads a cluster, or Helm values and manifests, changes nothing, and needs no
installation. Each of the two plans gets the worst verdict of its findings:

` + verdictLegend() + `
The exit code is 0 if a plan is no worse than differs, for every cluster in the input.`,
		Example: `  clustermesh migrate check --context east --output-dir east/
  clustermesh migrate check -f clusters/ --var POD_CIDR=10.42.0.0/16
  clustermesh migrate check -f cilium-values.yaml -f manifests/ --set cluster.id=1 --plan replace`,
		Args: cobra.NoArgs,
		PreRunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains(migrationPlans, o.plan) {
				return cli.UsageError("--plan must be one of %s", strings.Join(migrationPlans, ", "))
			}
			if names, _ := e.Contexts(cmd); o.dir != "" && len(names) > 1 {
				return cli.UsageError("--output-dir is for one cluster: specify a single --context")
			}
			if err := o.parseFileFlags(cmd); err != nil {
				return err
			}
			return rejectFilesWithContext(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return o.run(e, cmd) },
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringArrayVarP(&o.files, "filename", "f", nil, "check a `FILE`, a directory, or - for stdin (repeatable)")
	flags.StringArrayVar(&o.Set, "set", nil, "with -f, override a Helm value of Cilium, as `KEY=VALUE` (repeatable)")
	flags.StringArrayVar(&o.variables, "var", nil, "with -f, fill in ${NAME}, as `NAME=VALUE` (repeatable)")
	flags.BoolVar(&o.AssumeDefaults, "assume-defaults", false, "with -f, accept input without Cilium's values, or without optional ones")
	flags.StringVarP(&o.Namespace, "namespace", "n", "", "Cilium's `NAMESPACE` (default: detected); with -f, the default")
	flags.StringVar(&o.plan, "plan", "both", "`PLAN` to check: alongside, replace or both")
	flags.StringVar(&o.CiliumVersion, "cilium-version", "", "Cilium's `VERSION`, if the files do not name it")
	flags.StringVar(&o.dir, "output-dir", "", "write Helm values and manifests to this `DIRECTORY`")
	flags.BoolVar(&o.force, "force", false, "replace the files of an earlier check")
	flags.BoolVar(&o.strict, "strict", false, "exit with 1 unless every plan works and is tested, and every key is known")
	e.OutputFlag(cmd, &o.format)
	_ = cmd.MarkFlagDirname("output-dir")
	_ = cmd.RegisterFlagCompletionFunc("plan", cobra.FixedCompletions(migrationPlans, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func (o *migrateCheckOptions) parseFileFlags(cmd *cobra.Command) error {
	for _, name := range []string{"set", "var", "assume-defaults"} {
		if cmd.Flags().Changed(name) && len(o.files) == 0 {
			return cli.UsageError("--%s applies to files: add -f", name)
		}
	}

	o.Variables = map[string]string{}
	for _, arg := range o.variables {
		name, value, ok := strings.Cut(arg, "=")
		if !ok || name == "" {
			return cli.UsageError("--var %s: want NAME=VALUE", arg)
		}
		o.Variables[name] = value
	}
	return nil
}

func (o *migrateCheckOptions) check(e *cli.Env, cmd *cobra.Command) (*migrate.Report, error) {
	if len(o.files) > 0 {
		return cli.Work(cmd.Context(), &e.Console, func(progress func(string)) (*migrate.Report, error) {
			return migrate.Files(cmd.Context(), o.files, manifestfile.Options{Stdin: e.Stdin(), Progress: progress}, o.Options)
		})
	}
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	reader, err := newReader(kubeconfig, e.Context)
	if err != nil {
		return nil, err
	}
	return cli.Work(cmd.Context(), &e.Console, func(progress func(string)) (*migrate.Report, error) {
		progress("checking the cluster's objects")
		return migrate.Cluster(cmd.Context(), reader, o.Options)
	})
}

func (o *migrateCheckOptions) run(e *cli.Env, cmd *cobra.Command) error {
	report, err := o.check(e, cmd)
	if err != nil {
		return err
	}

	o.keepPlans(report)
	for _, cluster := range report.Clusters {
		o.keepPlans(cluster)
	}

	written, err := o.writeAll(report)
	if err != nil {
		return err
	}
	migrationAdvisor{options: o, cmd: cmd, context: e.Context}.advise(report)

	if o.format == render.FormatTable {
		printMigrateCheck(e.Printer(), report, written)
	} else if err := render.Encode(e.Out, o.format, report, false); err != nil {
		return err
	}
	if !report.Passed(o.strict) {
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return nil
}

func (o *migrateCheckOptions) keepPlans(r *migrate.Report) {
	switch o.plan {
	case "alongside":
		r.Replace = nil
	case "replace":
		r.Alongside = nil
	}
}

// clusterReports returns the report of each cluster, also if there is only one.
func clusterReports(r *migrate.Report) []*migrate.Report {
	if r.Clusters == nil {
		return []*migrate.Report{r}
	}
	return r.Clusters
}

// writeAll gives each of several clusters a directory. It also removes an earlier
// check's files that the plans no longer have.
func (o *migrateCheckOptions) writeAll(report *migrate.Report) (written []string, err error) {
	if o.dir == "" {
		return nil, nil
	}

	files := map[string]string{}
	for _, r := range clusterReports(report) {
		if len(r.Errors) > 0 {
			r.Notes = append(r.Notes, "No files were written, because some input could not be checked")
			continue
		}
		for name, text := range filesOf(r) {
			files[filepath.Join(o.dir, r.Name, name)] = text
		}
	}

	paths := slices.Sorted(maps.Keys(files))
	for _, path := range paths {
		if err := cli.CheckOverwrite(path, o.force); err != nil {
			return nil, err
		}
	}

	for _, path := range paths {
		// An existing file would keep its mode.
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if files[path] == "" {
			continue
		}

		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return nil, err
		}
		// Hosts and addresses may come from a Secret.
		if err := os.WriteFile(path, []byte(files[path]), 0o600); err != nil {
			return nil, err
		}
		written = append(written, path)
	}
	return written, nil
}

// filesOf returns "" for a file that the plans could have, but lack.
func filesOf(r *migrate.Report) map[string]string {
	files := map[string]string{migrate.Peerings: ""}
	if r.Alongside != nil {
		maps.Copy(files, r.Alongside.Files)
	}
	if r.Replace != nil {
		files[migrate.MetalLB], files[migrate.ServicePatches] = "", ""
		maps.Copy(files, r.Replace.Files)
	}
	return files
}

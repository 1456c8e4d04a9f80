package servicecmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s"
	"causeway/k8s/gatewaycheck"
	"causeway/k8s/manifestfile"
	"causeway/k8s/objects"
	"causeway/k8s/precheck"

	"github.com/spf13/cobra"
)

type gatewayCheckOptions struct {
	files                 []string
	namespace             string
	allNamespaces, strict bool
	grants                bool
	format                render.Format
}

func newGatewayCheckCommand(e *cli.Env) *cobra.Command {
	o := gatewayCheckOptions{format: render.FormatTable}
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Report whether existing Ingresses, Gateways and routes would work",
		Long: `Report what Causeway would do with each Ingress, Gateway and route, whatever its present class,
and with each CiliumEnvoyConfig and CiliumClusterwideEnvoyConfig. It names the other controllers'
objects that attach to them. It reads a cluster or files, changes nothing, and needs no
installation. The verdicts are:

  works    no setting is lost
  differs  it is served, but a setting is lost or approximated
  ignored  an Envoy configuration or a RoutePolicy would have no effect
  closed   some or all of its requests would fail, for example under a network policy
  exposed  it would lose an access control, such as another controller's policy

Services, Secrets, ConfigMaps and parent Gateways that are not in the files, or that you may not
read, are assumed to be valid. The exit code is 1 if an object is closed, exposed or ignored, if
a manifest is malformed, or if there is nothing to check.`,
		Example: `  clustermesh gateway check --context east -A
  clustermesh gateway check -f manifests/ --strict
  helm template shop ./chart | clustermesh gateway check -f - -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			report, err := checkGateways(e, cmd, &o)
			if err != nil {
				return err
			}
			if o.grants {
				return printOnlyGrants(e.Printer(), report)
			}
			if o.format == render.FormatTable {
				printGatewayCheck(e.Printer(), report)
			} else if err := render.Encode(e.Out, o.format, report, false); err != nil {
				return err
			}
			if !report.Passed(o.strict) {
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
		PreRunE: rejectFilesWithContext,
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringArrayVarP(&o.files, "filename", "f", nil, "check a `FILE`, a directory, or - for stdin (repeatable)")
	flags.StringVarP(&o.namespace, "namespace", "n", "",
		"`NAMESPACE` to check (default: the context's); with -f, the default")
	flags.BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "check the whole cluster")
	flags.BoolVar(&o.strict, "strict", false, "also exit with 1 if an object differs")
	flags.BoolVar(&o.grants, "grants", false, "print only the missing ReferenceGrants, as manifests")
	e.OutputFlag(cmd, &o.format)
	cmd.MarkFlagsMutuallyExclusive("grants", "output")
	cmd.MarkFlagsMutuallyExclusive("namespace", "all-namespaces")
	return cmd
}

func checkGateways(e *cli.Env, cmd *cobra.Command, o *gatewayCheckOptions) (*gatewaycheck.Report, error) {
	if len(o.files) > 0 {
		return cli.Work(cmd.Context(), &e.Console, func(progress func(string)) (*gatewaycheck.Report, error) {
			return gatewaycheck.Files(cmd.Context(), o.files, manifestfile.Options{Stdin: e.Stdin(), Progress: progress}, o.namespace)
		})
	}
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	reader, err := newReader(kubeconfig, e.Context)
	if err != nil {
		return nil, err
	}
	namespace := o.namespace
	if namespace == "" && !o.allNamespaces {
		namespace = k8s.ContextNamespace(kubeconfig, e.Context)
	}
	return cli.Work(cmd.Context(), &e.Console, func(progress func(string)) (*gatewaycheck.Report, error) {
		progress("checking the cluster's objects")
		return gatewaycheck.Cluster(cmd.Context(), reader, namespace)
	})
}

func rejectFilesWithContext(cmd *cobra.Command, _ []string) error {
	if f := cmd.Flags(); f.Changed("filename") && (f.Changed("context") || f.Changed("all-contexts")) {
		return cli.UsageError("-f checks files instead of a cluster: remove it, or the context")
	}
	return nil
}

func newReader(kubeconfig, context string) (*objects.Reader, error) {
	rest, err := k8s.RESTConfig(kubeconfig, context, false)
	if err != nil {
		return nil, cli.UsageError("%v, or check files with -f", err)
	}
	return objects.NewReader(rest)
}

var verdictColors = map[precheck.Verdict]string{
	precheck.Differs: render.Yellow, precheck.Ignored: render.Yellow,
	precheck.Closed: render.Red, precheck.Exposed: render.Red, precheck.Blocked: render.Red,
}

func printGatewayCheck(p *render.Printer, r *gatewaycheck.Report) {
	t := render.NewTable("KIND", "NAMESPACE", "NAME", "CLASS", "VERDICT")
	t.Optional("CLASS")
	t.Alarm = func(cell string) bool { return cell == string(gatewaycheck.Exposed) }
	for _, o := range r.Objects {
		t.Add(o.Kind, o.Namespace, o.Name, o.Class, o.Verdict)
	}
	p.Table(t)
	var assumed, settings []string
	for _, o := range r.Objects {
		printFindings(p, o)
		for _, id := range o.Assumed {
			assumed = append(assumed, id.String())
		}
	}
	for _, s := range r.Settings {
		settings = append(settings, fmt.Sprintf("%s in %s: %s", s.Key, s.ConfigMap, s.Replacement))
	}
	slices.Sort(assumed)
	printSection(p, "Settings of ingress-nginx that Causeway does not read:", settings)
	if len(r.Grants) > 0 {
		p.Printf("\n%s\n%s", p.Paint(render.Bold, "Missing ReferenceGrants (--grants prints only these):"),
			precheck.Manifests(r.Grants...))
	}
	printSection(p, "Assumed to be valid:", slices.Compact(assumed))
	printSection(p, "Notes:", r.Notes)
	printSection(p, "Not checked:", r.Errors)
	var counts []string
	for _, v := range gatewaycheck.Verdicts {
		if n := r.Summary[v]; n > 0 {
			counts = append(counts, p.Paint(verdictColors[v], fmt.Sprintf("%s %d", v, n)))
		}
	}
	if len(r.Errors) > 0 {
		counts = append(counts, p.Paint(render.Red, fmt.Sprintf("not checked %d", len(r.Errors))))
	}
	p.Printf("\nSummary: %s\n", cmp.Or(strings.Join(counts, ", "), "nothing was checked: found no Ingress, Gateway, route or Envoy configuration"))
}

func printOnlyGrants(p *render.Printer, r *gatewaycheck.Report) error {
	if len(r.Errors) > 0 {
		return errors.New(render.Printable(r.Errors[0]))
	}
	p.Printf("%s", precheck.Manifests(r.Grants...))
	return nil
}

func printFindings(p *render.Printer, o gatewaycheck.Object) {
	if len(o.Findings) == 0 {
		return
	}
	title := o.String()
	if o.Source != "" {
		title += " (" + o.Source + ")"
	}
	p.Printf("\n%s\n", p.Paint(render.Bold, render.Printable(title)))
	for _, f := range o.Findings {
		text := strings.TrimPrefix(f.Field+": "+f.Message, ": ")
		p.Printf("  %s %s\n", p.Paint(verdictColors[f.Verdict], string(f.Verdict)+":"), render.Printable(text))
	}
}

func printSection(p *render.Printer, title string, lines []string) {
	if len(lines) > 0 {
		p.Printf("\n%s\n", p.Paint(render.Bold, title))
	}
	for _, line := range lines {
		p.Printf("  %s\n", render.Printable(line))
	}
}

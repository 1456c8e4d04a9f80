// Package gitops finds the installations of Cilium in files as people keep them,
// and computes the Helm values of each.
//
// Its rule is that a reference to values is either resolved, in the order of the
// tool that would resolve it, or named as a [Problem]. It reads local files only,
// and runs no program except kustomize, on copies that refer to nothing.
//
// [Find] has these stages:
//
//  1. files.go reads the paths, and node.go parses them and keeps their lines.
//  2. deploy.go and kustomize.go follow what deploys what, and patch.go applies patches.
//  3. flux.go, argocd.go and wrappers.go read releases, and loose.go the values files
//     that no release refers to. Each gives an installation.
//  4. clusters.go decides which objects belong to which installation.
//  5. The releases are read again, with only their own cluster's objects.
package gitops

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"helm.sh/helm/v4/pkg/strvals"

	"causeway/internal/cilium"
	"causeway/internal/shell"
	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate/internal/placeholder"
)

// Options has what the user adds to the files.
type Options struct {
	// Stdin is read for the path "-". Progress, if set, is told what is being done.
	Stdin    io.Reader
	Progress func(string)

	// Set has the arguments of Helm's --set, which override all other values.
	Set []string
	// Variables has values for ${NAME}, which override those in the files.
	Variables map[string]string
	// SkipOptional takes an optional reference that is not in the input to be absent.
	SkipOptional bool
}

// Installation is the configuration of one cluster. Its strings may have placeholders.
type Installation struct {
	// Name is set if there are several, and is then a unique file name.
	Name string
	// Values is nil if the input has none. Locate returns the place of one by its dotted path.
	Values map[string]any
	Locate func(path string) string
	// Read names the sources of the values, in order.
	Read []string
	// Version is the chart's, if it is known.
	Version string
	// Command prints the settings that are in effect, for "-f -".
	Command string
	// MeshCommand is the place of "cilium clustermesh enable" in a script.
	MeshCommand string
	// OpenShift is the place of a CiliumConfig.
	OpenShift string

	Objects  []Object
	Problems []Problem
	Notes    []string
}

// Object is a Kubernetes object.
type Object struct {
	manifestfile.Item
	// Locate returns the place of a field by its dotted path.
	Locate func(path string) string
	// Render is a command that would fill in its placeholders, or "".
	Render string
	// DeployedBy names the kustomizations and applications that lead to it, outermost first.
	DeployedBy string
}

// Problem is input that could change a verdict, and was not read.
type Problem struct {
	Text string
	// Command prints what the check needs instead, for "-f -". It may be empty.
	Command string
}

// These commands print the values of an installed release, and the settings that are in effect.
const (
	helmGetValues = "helm get values cilium -n kube-system -o yaml"
	getConfig     = "kubectl get configmap " + cilium.ConfigName + " -n kube-system -o yaml"
)

// Find reads files, directories, and stdin for the path "-". It returns at least
// one installation, and fails only if a path or an option is invalid.
//
// It follows symbolic links and references to local files, and skips hidden files except those of
// CI systems and .taskfiles. Values may be under "cilium". Two documents in one values file must
// not disagree, because Helm 3 reads only the first. Of kustomize's helmCharts, it reads
// valuesFile, valuesInline and additionalValuesFiles, in that order.
func Find(ctx context.Context, paths []string, o Options) ([]Installation, error) {
	for _, arg := range o.Set {
		values, err := strvals.Parse(arg)
		if err != nil {
			return nil, fmt.Errorf("--set: %w; want KEY=VALUE, or KEY={A,B} for a list", err)
		}
		if values["cilium"] != nil {
			return nil, errors.New(`--set takes the keys of Cilium's own chart: remove the prefix "cilium."`)
		}
	}

	l := newLoader(ctx, o)
	for _, path := range paths {
		if err := l.addPath(path); err != nil {
			return nil, err
		}
	}

	objects := l.deployAll()
	l.progress("looking for Cilium in %d documents", len(objects))
	anchors := l.findAnchors(objects)

	var all []Installation
	for i, a := range anchors {
		l.progress("reading installation %d of %d", i+1, len(anchors))
		own := slices.DeleteFunc(slices.Clone(objects), func(o *object) bool { return !a.owns(o, anchors) })
		in := l.install(a, own)
		if others := len(objects) - len(own); others > 0 {
			in.Notes = append(in.Notes, fmt.Sprintf("%d of the input's %d documents were left out, because their "+
				"paths name another cluster", others, len(objects)))
		}
		all = append(all, in)
	}

	nameInstallations(all, anchors)
	return all, nil
}

// An anchor is the evidence of one installation.
type anchor struct {
	route []string
	// read returns the release, given the objects of its cluster.
	read func(*scope) *release
	// rendered is set for the chart's output, and loose for values files that no release refers to.
	rendered, loose bool
}

// findAnchors reads every release with all objects, to learn which are Cilium's.
func (l *loader) findAnchors(objects []*object) (anchors []*anchor) {
	everything := &scope{loader: l, objects: objects}
	complete := true
	for _, o := range objects {
		for i, r := range everything.releases(o) {
			if !r.isCilium {
				continue
			}
			o.file.declares = true
			if runsNoAgent(r.values) {
				o.note = o.Source() + " " + noAgentNote
				continue
			}
			complete = complete && len(r.problems) == 0
			anchors = append(anchors, &anchor{
				route: slices.Concat(o.route, []string{r.name}),
				read:  func(s *scope) *release { return s.releaseAt(o, i) },
			})
		}
	}

	// Values that the user has named add to the releases. Others that nothing refers
	// to may be the very ones that a release lacks.
	l.named = everything.namedValues()
	if complete && (l.named == nil || anchors != nil) {
		anchors = append(anchors, everything.looseAnchors()...)
	} else {
		for _, c := range everything.candidates() {
			c.note = c.Source() + " looks like Cilium's values, but nothing refers to it, so it was not read"
		}
	}
	if anchors == nil {
		anchors = everything.unsupportedAnchors()
	}
	anchors = append(anchors, renderedAnchors(objects)...)

	if anchors == nil {
		return []*anchor{{loose: l.named == nil, read: func(s *scope) *release { return s.newRelease(nil) }}}
	}
	return anchors
}

const noAgentNote = "runs no agent, as for the preflight check, so it is not an installation"

func runsNoAgent(values tree) bool { return values["agent"] == false || values["agent"] == "false" }

func isConfig(o *object) bool { return o.kind() == "ConfigMap" && o.name() == cilium.ConfigName }

// isRendered reports whether an object has the settings that the chart has rendered.
func isRendered(o *object) bool {
	return isConfig(o) || (o.kind() == "DaemonSet" && o.name() == "cilium")
}

// renderedAnchors returns one for each cilium-config in a directory. It may be older
// than the values beside it, so it does not override them, unless the user has named it.
func renderedAnchors(objects []*object) (anchors []*anchor) {
	for _, o := range objects {
		if isConfig(o) && !o.named && !o.holdsValues {
			read := func(s *scope) *release {
				r := s.newRelease(nil)
				r.config = o
				return r
			}
			anchors = append(anchors, &anchor{route: o.route, rendered: true, read: read})
		}
	}
	return anchors
}

// install returns an installation, given the objects of its cluster.
func (l *loader) install(a *anchor, objects []*object) Installation {
	s := &scope{loader: l, objects: objects}
	r := a.read(s)
	r.addNamed(l.named)
	meshCommand := r.checkScripts(a.loose)
	if a.loose && r.values != nil {
		r.checkInventories()
	}
	for _, arg := range l.Set {
		r.set(arg, node{source: "--set"})
	}
	if runsNoAgent(r.values) {
		r.failWith(helmGetValues, node{source: r.locate("agent")}, "the release %s: check the values of the one that does", noAgentNote)
	}

	in := Installation{
		Values: r.values, Locate: r.locate, Read: r.read, Version: r.version, Command: r.command(),
		MeshCommand: meshCommand, OpenShift: r.openShift, Problems: r.problems,
	}
	for _, o := range objects {
		otherRendering := isConfig(o) && o != r.config
		closer := a.supersedes(o, objects)

		switch {
		case closer != nil:
			if !reflect.DeepEqual(closer.Data, o.Data) {
				s.note("%s was read from %s, which is nearer to Cilium's values than %s", o, closer.Source(), o.Source())
			}
		case isRendered(o) && !o.named && (!a.rendered || otherRendering):
		case o.problem != nil && (o.Data == nil || o.isRelevant()):
			in.Problems = append(in.Problems, *o.problem)
		case o.doubtful && a.loose:
			in.Problems = append(in.Problems, Problem{Text: o.Source() + ": it may be Cilium's values too, or another chart's: " +
				"name the values files with -f, in Helm's order"})
		case o.note != "":
			s.note("%s", o.note)
		case o.kind() != "" && !o.holdsValues && o.chart == nil:
			in.Objects = append(in.Objects, s.export(o))
		}
	}

	in.Notes = s.notes
	return in
}

func (s *scope) export(o *object) Object {
	n := s.substitute(o.node, o)
	fields, _ := clone(n.Data).(tree)
	if metadata, ok := fields["metadata"].(tree); ok && o.namespace != "" {
		metadata["namespace"] = o.namespace
	}

	text, _ := json.Marshal(fields) // It came from JSON.
	exported := Object{
		Source: n.Source(), APIVersion: n.Get("apiVersion").Text(), Kind: o.kind(),
		DeployedBy: strings.Join(o.deployedBy, " through "),
		JSON:       text, Named: o.named, Encrypted: fields["sops"] != nil,
		Locate: func(path string) string { return n.Get(path).Source() },
	}
	if dir := s.chartOfTemplate(o.file); dir != "" {
		exported.Render = helmTemplate(dir)
	}
	return exported
}

func helmTemplate(chart string) string {
	return "helm template cilium " + quote(chart) + " --dependency-update"
}

// quote returns an argument for a shell.
func quote(arg string) string {
	return shell.Quote(cmp.Or(placeholder.Reveal(arg), "."))
}

package gitops

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"helm.sh/helm/v4/pkg/strvals"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

// A release collects Helm values in order. Call a method that names its chart
// first, and finish last.
type release struct {
	*scope
	// of declares it. It is nil for values files.
	of   *object
	name string
	chart

	values tree
	// origins has the node that last set each value, by its dotted path.
	origins map[string]node
	read    []string
	// files has those that it has read as values.
	files    []*file
	problems []Problem

	isCilium  bool
	openShift string
	// config is the cilium-config that it stands for.
	config *object
}

func (s *scope) newRelease(of *object) *release {
	r := &release{scope: s, of: of, origins: map[string]node{}}
	if of != nil {
		r.name = of.name()
		if of.problem != nil {
			r.problems = append(r.problems, *of.problem)
		}
	}
	return r
}

// releases returns those of any chart that an object declares.
func (s *scope) releases(o *object) []*release {
	switch {
	case o.Data == nil:
		return nil
	case o.chart != nil:
		return []*release{s.helmChartsRelease(o)}
	case o.kind() == "HelmRelease":
		return []*release{s.fluxRelease(o)}
	case isApplication(o):
		return s.argoReleases(o)
	case (o.kind() == "HelmChart" || o.kind() == "HelmChartConfig") && o.inGroup("helm.cattle.io"):
		return s.k3sReleases(o)
	case o.kind() == "CiliumConfig":
		return []*release{s.openShiftRelease(o)}
	}
	return s.otherReleases(o)
}

// releaseAt reads a release again. With fewer objects, it can only have lost references.
func (s *scope) releaseAt(o *object, i int) *release {
	if all := s.releases(o); i < len(all) {
		return all[i]
	}

	r := s.newRelease(o)
	r.fail(o.node, "it cannot be told apart from another cluster's release: check one cluster's files")
	return r
}

func (r *release) fail(at node, format string, args ...any) {
	r.failWith(r.command(), at, format, args...)
}

// command returns one that prints the release's settings.
func (r *release) command() string {
	if r.of == nil {
		return helmGetValues
	}

	switch chart := r.chartOfTemplate(r.of.file); {
	case chart != "":
		return helmTemplate(chart)
	case isApplication(r.of), r.of.chart != nil, r.of.kind() == "CiliumConfig":
		return getConfig // These leave no Helm release in the cluster.
	case r.of.name() == "rke2-cilium":
		return strings.Replace(helmGetValues, "cilium", "rke2-cilium", 1)
	}
	return helmGetValues
}

func (r *release) failWith(command string, at node, format string, args ...any) {
	r.problems = append(r.problems, Problem{Text: at.Source() + ": " + fmt.Sprintf(format, args...), Command: command})
}

// insertionIn returns the expression with which a template adds fields to a mapping, or "".
func insertionIn(n node) string {
	if text, ok := n.Data.(string); ok {
		return placeholder.First(text)
	}
	return placeholder.First(strings.Join(n.Keys(), " "))
}

func isInserted(n node) bool { return insertionIn(n) != "" }

// rejectInsertions reports the fields of a declaration that a template would add.
func (r *release) rejectInsertions(declarations ...node) {
	for _, n := range declarations {
		if isInserted(n) {
			r.fail(n, "%s may add values", insertionIn(n))
		}
	}
}

// add merges a mapping, or a string of YAML.
func (r *release) add(n node) {
	if _, isText := n.Data.(string); !isText {
		r.addDocument(n, r.of)
		return
	}

	for _, doc := range n.Embedded() {
		r.addDocument(doc, r.of)
	}
}

// addDocument merges a mapping, with the variables that apply to an object.
func (r *release) addDocument(n node, owner *object) {
	n = r.substitute(n, owner)
	text, _ := n.Data.(string)

	switch {
	case n.Data == nil:
	case n.Err() != nil && n.doc != nil && placeholder.In(n.doc.text):
		r.fail(n, "the values are a template that must be rendered first")
	case n.Err() != nil:
		r.failWith("", n, "%v", n.Err())
	case placeholder.First(text) == placeholder.Encrypted:
		r.fail(n, "the values are encrypted")
	case placeholder.In(text):
		r.fail(n, "the values come from %s", placeholder.First(text))
	case n.Fields() == nil:
		r.failWith("", n, "the values are not a YAML mapping")
	default:
		if path, at := r.conflict("", n.earlier, n); path != "" {
			r.fail(at, "%s has another value before the last ---, and Helm 3 reads only the first document", path)
		}

		fields := maps.Clone(n.Fields())
		delete(fields, "sops")
		r.values = merged(r.values, fields)
		r.record("", n, n.Data)
		r.noteRead(n.Source())
	}
}

func (r *release) noteRead(source string) {
	if !slices.Contains(r.read, source) {
		r.read = append(r.read, source)
	}
}

// record remembers the origin of all values in data.
func (r *release) record(prefix string, origin node, data any) {
	fields, _ := data.(tree)
	for key, value := range fields {
		inner := origin
		if origin.Fields() != nil {
			inner = origin.Key(key)
		}
		r.origins[prefix+key] = inner
		r.record(prefix+key+".", inner, value)
	}
}

// merged returns base with over on top, as Helm does: mappings are merged, and
// everything else is replaced.
func merged(base, over tree) tree {
	result := tree{}
	maps.Copy(result, base)
	for key, value := range over {
		lower, baseIsMap := result[key].(tree)
		upper, overIsMap := value.(tree)
		text, _ := result[key].(string)

		switch {
		case baseIsMap && overIsMap:
			result[key] = merged(lower, upper)
		case overIsMap && placeholder.In(text):
			// The placeholder may be a mapping with more keys.
			result[key] = merged(tree{text: text}, upper)
		default:
			result[key] = clone(value)
		}
	}
	return result
}

// set applies an argument of Helm's --set.
func (r *release) set(arg string, origin node) {
	r.values = merged(r.values, nil)
	alone := tree{}
	if strvals.ParseInto(arg, alone) != nil || strvals.ParseInto(arg, r.values) != nil {
		key, _, _ := strings.Cut(arg, "=")
		r.failWith("", origin, "the value for %s is not valid for Helm's --set", key)
		return
	}

	r.record("", node{source: origin.Source()}, alone)
	r.noteRead(origin.Source())
}

// setParameter applies a name and a value, whose commas are literal unless it is a list.
func (r *release) setParameter(name string, value, origin node) {
	text := value.Text()
	if _, isList := value.Data.([]any); isList {
		text = "{" + strings.ReplaceAll(text, " ", ",") + "}"
	}
	if !strings.HasPrefix(text, "{") {
		text = strings.ReplaceAll(strings.ReplaceAll(text, `\,`, ","), ",", `\,`)
	}

	if name == "" || placeholder.In(name) {
		r.fail(origin, "a parameter has no literal name")
		return
	}
	r.set(name+"="+text, origin)
}

// addFile merges the values file at a path, or reports that the reference is missing.
func (r *release) addFile(ref node, path string) {
	f := cmp.Or(r.openOrTemplate(path), r.namedFile(ref.Text()))
	switch {
	case f != nil:
		r.addValuesFile(f, r.of)
	case isRemote(ref.Text()):
		r.fail(ref, "the values file %s is remote, and was not fetched", ref.Text())
	default:
		r.fail(ref, "the values file %s is not in the input: add it with -f", ref.Text())
	}
}

// namedFile returns the only file on the command line that has a reference's base name,
// unless another reference has taken it.
func (r *release) namedFile(ref string) *file {
	var found []*file
	for _, f := range r.inputs {
		if f.named && filepath.Base(f.path) == filepath.Base(ref) && !slices.Contains(r.files, f) {
			found = append(found, f)
		}
	}

	if exact := slices.IndexFunc(found, func(f *file) bool {
		_, path, _ := strings.Cut(ref, "/")
		return path != "" && strings.HasSuffix(filepath.ToSlash(absolute(f.path)), "/"+path)
	}); exact >= 0 {
		return found[exact]
	}
	// Two references with one base name need their directories.
	if len(found) != 1 || (r.of != nil && strings.Count(r.of.Text(), "/"+filepath.Base(ref)) > 1) {
		return nil
	}
	return found[0]
}

func (r *release) addValuesFile(f *file, owner *object) {
	f.consumed = true
	r.files = append(r.files, f)
	if f.script {
		r.fail(node{source: f.path}, "it is a program, not a values file")
	}

	for _, doc := range f.docs {
		r.addDocument(doc, owner)
	}
}

// conflict returns a value that the check reads, and for which the order of the
// release's values and some others would matter.
func (r *release) conflict(prefix string, mine tree, others node) (path string, at node) {
	for _, key := range others.Keys() {
		other := others.Key(key)
		value, exists := mine[key]
		inner, isMap := value.(tree)

		switch {
		case !exists || (!settings.Matters(strings.TrimPrefix(prefix+key, r.alias+".")) && prefix+key != r.alias):
		case isMap && other.Fields() != nil:
			if path, at := r.conflict(prefix+key+".", inner, other); path != "" {
				return path, at
			}
		case !reflect.DeepEqual(value, other.Data):
			return prefix + key, other
		}
	}
	return "", node{}
}

func (r *release) locate(path string) string {
	for {
		if origin, ok := r.origins[path]; ok {
			return origin.Source()
		}

		i := strings.LastIndex(path, ".")
		if i < 0 {
			return ""
		}
		path = path[:i]
	}
}

var typicalText = lazy.Regexp(`\b` + settings.Typical + `\b["':=./]`)

// finish decides whether the release is Cilium's, and reduces it to Cilium's values.
func (r *release) finish() *release {
	nested, _ := r.values["cilium"].(tree)
	hasNested := settings.Resemble(nested) >= settings.Fitting
	hasOwn := settings.Resemble(r.values) == settings.Certain
	at := node{}
	if r.of != nil {
		at = r.of.node
	}

	switch r.form {
	case umbrellaChart:
		if hasOwn && r.values[r.alias] == nil {
			r.fail(node{source: r.chartName}, "Cilium does not get the chart's values, because they are not under %s", r.alias)
		}
		r.isCilium = r.descend()
	case ciliumChart:
		r.isCilium = true
		if hasNested {
			r.fail(at, "Cilium's chart does not read the values under cilium. If it is wrapped, add that chart with -f")
		}
	case unnamedChart:
		r.isCilium = hasOwn || hasNested || isCiliumChart(r.name)
		if hasNested {
			r.fail(at, "its chart wraps Cilium's, and has values of its own: add its directory with -f")
		}
	case missingChart:
		r.isCilium = hasOwn || hasNested || isCiliumChart(r.chartName) || isCiliumChart(r.name)
		r.fail(at, "the chart %s, which can have values of its own, is not in the input: add its repository with -f", r.chartName)
	case otherChart:
		r.isCilium = hasNested || (hasOwn && (strings.Contains(r.chartName+r.name, "cilium") || settings.AllKnown(r.values)))
		r.fail(at, "the chart %s is not Cilium's own, and its defaults are not in the input", r.chartName)
	}

	r.values = merged(r.values, nil)
	return r
}

// descend reduces an umbrella chart's values to those of its dependency, and reports
// whether that is enabled.
func (r *release) descend() bool {
	all := node{Data: r.values}
	enabled := true
	for condition := range strings.SplitSeq(r.condition, ",") {
		if value, ok := all.Get(strings.TrimSpace(condition)).Data.(bool); ok {
			enabled = value
			break
		}
	}

	own := all.Key(r.alias)
	own.source = r.locate(r.alias)
	all.source = cmp.Or(own.source, r.chartName)
	r.rejectInsertions(all)
	if own.Fields() == nil {
		r.rejectInsertions(own)
	}

	r.values = maps.Clone(own.Fields())
	delete(r.values, "enabled")
	origins := map[string]node{}
	for path, origin := range r.origins {
		if inner, ok := strings.CutPrefix(path, r.alias+"."); ok {
			origins[inner] = origin
		}
	}
	r.origins = origins
	r.prefix = r.alias + "."
	r.alias = ""
	return enabled
}

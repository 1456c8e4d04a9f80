package gitops

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
)

// This file collects the files that a kustomization lists, which keeps their line
// numbers, and needs neither its remote bases nor its charts. What changes objects
// is left to kustomize itself, in patch.go.

var kustomizationNames = []string{"kustomization.yaml", "kustomization.yml", "Kustomization"}

func isKustomization(f *file) bool {
	if len(f.docs) != 1 || f.docs[0].Fields() == nil {
		return false
	}

	root := f.docs[0]
	return (slices.Contains(kustomizationNames, filepath.Base(f.path)) && root.Get("spec").Data == nil) ||
		strings.HasPrefix(root.Get("apiVersion").Text(), "kustomize.config.k8s.io/") || root.Get("helmCharts").Data != nil
}

// kustomizationIn also finds a template of one, such as kustomization.yaml.j2.
func (l *loader) kustomizationIn(dir string) *file {
	for _, name := range kustomizationNames {
		if f := l.openOrTemplate(beside(dir, name)); f != nil {
			return f
		}
	}
	return nil
}

// openOrTemplate returns a file, or the template from which it would be rendered.
func (l *loader) openOrTemplate(path string) *file {
	if path == "" {
		return nil
	}
	return cmp.Or(l.open(path), l.open(path+".j2"), l.open(path+".tmpl"), l.open(path+".tpl"))
}

// An overlay is a kustomization, or the like fields of Flux and Argo CD.
type overlay struct {
	*deployment
	file *file
	// dir is what its paths are relative to.
	dir  string
	spec node
	// command prints its output.
	command string
}

// kindHelmChart is the kind of an object that stands for an entry of helmCharts.
const kindHelmChart = "helmCharts"

// kustomize returns a kustomization's output. A component also gets its parent's objects.
func (d *deployment) kustomize(f *file, inherited []*object) []*object {
	k := overlay{deployment: d, file: f, dir: f.dir(), spec: f.docs[0], command: "kubectl kustomize " + quote(f.dir())}

	var added []*object
	for _, entry := range slices.Concat(k.spec.Get("bases").Items(), k.spec.Get("resources").Items()) {
		added = append(added, k.resource(entry)...)
	}
	for _, chart := range slices.Concat(k.spec.Get("helmCharts").Items(), k.spec.Get("helmChartInflationGenerator").Items()) {
		o := f.newObject(chart)
		o.Data = tree{"kind": kindHelmChart}
		o.chart = &chart
		added = append(added, o)
	}
	for _, o := range added {
		if o.file != f {
			o.route = slices.Concat(f.newObject(node{}).route, o.route)
			o.deployedBy = slices.Insert(o.deployedBy, 0, f.path)
		}
	}

	objects := k.generate("ConfigMap", k.spec.Get("configMapGenerator"), slices.Concat(inherited, added))
	objects = k.generate("Secret", k.spec.Get("secretGenerator"), objects)
	objects = k.patch(k.addComponents(objects))

	setNamespace(objects, k.spec.Get("namespace").Text())
	k.transform(objects)
	for _, field := range []string{"namePrefix", "nameSuffix", "labels", "commonLabels", "commonAnnotations"} {
		for _, o := range objects {
			o.relabeled = o.relabeled || k.spec.Get(field).Data != nil
		}
	}
	return objects
}

// transform applies those built-in transformers that a field of a kustomization stands for too.
func (k overlay) transform(objects []*object) {
	for _, entry := range k.spec.Get("transformers").Items() {
		docs := entry.Embedded()
		if f := k.open(beside(k.dir, entry.Text())); f != nil {
			k.reached[f] = true
			docs = f.docs
		}

		for _, doc := range docs {
			kind := doc.Get("kind").Text()
			isBuiltIn := doc.Get("apiVersion").Text() == "builtin"

			switch {
			case isBuiltIn && kind == "NamespaceTransformer":
				applyNamespace(doc, objects)
			case isBuiltIn && relabels().MatchString(kind) && !relevant().MatchString(doc.Text()):
				for _, o := range objects {
					o.relabeled = true
				}
			default:
				k.taint(objects, entry, "the check does not run the transformer "+cmp.Or(kind, entry.Text()))
			}
		}
	}
}

// relabels matches the transformers that change no setting.
var relabels = lazy.Regexp(`^(Label|Annotations|Prefix|Suffix|PrefixSuffix|Hash|ImageTag|ReplicaCount|SortOrder)Transformer$`)

func applyNamespace(transformer node, objects []*object) {
	namespace := transformer.Get("metadata.namespace").Text()
	for _, o := range objects {
		if transformer.Get("unsetOnly").Data != true || o.effectiveNamespace() == "" {
			o.namespace = cmp.Or(namespace, o.namespace)
		}
	}
}

func isRemote(path string) bool {
	return strings.Contains(path, "://") || strings.HasPrefix(path, "git@") || strings.HasPrefix(path, "github.com/")
}

// aboutCilium matches the paths whose objects are likely to change a verdict.
var aboutCilium = lazy.Regexp(`cilium|polic|netpol`)

func (k overlay) resource(entry node) []*object {
	name := entry.Text()
	path := beside(k.dir, name)
	if f := cmp.Or(k.kustomizationIn(path), k.openOrTemplate(path)); f != nil {
		return k.resourcesOf(f)
	}

	switch {
	case placeholder.IsStatement(name):
		return nil // The files in the input count anyway.
	case isRemote(name) && strings.Contains(filepath.Base(name), "cilium") && !strings.Contains(name, "crd"):
		return []*object{k.file.newProblem(k.command, "%s: %s is remote, and was not fetched", entry.Source(), name)}
	case isRemote(name):
		return []*object{k.file.newNote("%s is remote, and was not fetched", name)}
	case !k.SkipOptional && (inCiliumFolder(absolute(k.dir)) || aboutCilium().MatchString(name)):
		return []*object{k.file.newProblem("", "%s: it lists %s, which does not exist: "+
			"add it, or pass --assume-defaults to go without it", entry.Source(), name)}
	}
	return []*object{k.file.newNote("%s lists %s, which does not exist", entry.Source(), name)}
}

func (k overlay) addComponents(objects []*object) []*object {
	for _, entry := range k.spec.Get("components").Items() {
		f := k.kustomizationIn(beside(k.dir, entry.Text()))
		if f == nil || !isKustomization(f) || slices.Contains(k.within, f) {
			k.taint(objects, entry, "the component "+entry.Text()+" is not in the input")
			continue
		}

		k.reached[f] = true
		k.within = append(k.within, f)
		before := slices.Clone(objects)
		objects = k.kustomize(f, objects)
		k.within = k.within[:len(k.within)-1]

		for _, o := range objects {
			if !slices.Contains(before, o) {
				o.route = slices.Concat(k.file.newObject(node{}).route, o.route)
			}
		}
	}
	return objects
}

// generate adds the ConfigMaps or Secrets of generators. Their names get no hash, so
// that the references to them need no change.
func (k overlay) generate(kind string, generators node, objects []*object) []*object {
	for _, generator := range generators.Items() {
		o := k.generated(kind, generator)
		i := slices.IndexFunc(objects, func(base *object) bool { return base.kind() == kind && base.name() == o.name() })

		switch behavior := generator.Get("behavior").Text(); {
		case behavior != "merge" && behavior != "replace":
			objects = append(objects, o)
		case i < 0 && isConfig(o) && slices.ContainsFunc(objects, func(o *object) bool { return o.chart != nil }):
			k.taint(objects, generator, "it changes the output of Cilium's chart, which the check does not fetch")
		case i < 0:
			k.taint([]*object{o}, generator, "its generator's base is not in the input")
			objects = append(objects, o)
		case behavior == "replace":
			o.namespace = objects[i].effectiveNamespace()
			objects[i] = o
		default:
			objects[i].mergeEntries(o)
		}
	}
	return objects
}

func (k overlay) generated(kind string, generator node) *object {
	data := tree{}
	o := k.file.newObject(node{source: generator.Source()})
	o.entries = map[string]*file{}
	o.namespace = generator.Get("namespace").Text()
	o.Data = tree{"apiVersion": "v1", "kind": kind, "metadata": tree{"name": generator.Get("name").Text()}, textField(kind): data}

	literals := generator.Get("literals").Items()
	for _, entry := range slices.Concat(generator.Get("envs").Items(), generator.Get("env").Items()) {
		if f := k.input(o, entry, entry.Text()); f != nil {
			for line := range strings.Lines(f.text) {
				literals = append(literals, node{Data: placeholder.Mask(strings.TrimSpace(line))})
			}
		}
	}
	for _, literal := range literals {
		if key, value, ok := strings.Cut(literal.Text(), "="); ok && !strings.HasPrefix(key, "#") {
			data[key] = strings.Trim(value, `"'`)
		}
	}

	for _, entry := range generator.Get("files").Items() {
		key, path, hasKey := strings.Cut(entry.Text(), "=")
		if !hasKey {
			key, path = filepath.Base(key), key
		}
		if f := k.input(o, entry, path); f != nil {
			data[key] = placeholder.Mask(f.text)
			o.entries[key] = f
		}
	}
	return o
}

// textField returns the field of a ConfigMap or a Secret that has plain text.
func textField(kind string) string {
	if kind == "Secret" {
		return "stringData"
	}
	return "data"
}

// input returns a file that a generator reads, or records that it is missing.
func (k overlay) input(o *object, entry node, path string) *file {
	f := k.openOrTemplate(beside(k.dir, path))
	if f == nil {
		o.problem = &Problem{Text: entry.Source() + ": " + o.String() + " is generated from " + path + ", which does not exist"}
		return nil
	}

	k.reached[f] = true
	return f
}

func (o *object) mergeEntries(over *object) {
	field := textField(o.kind())
	fields, _ := clone(o.Data).(tree)
	data := tree{}
	maps.Copy(data, o.Get(field).Fields())
	maps.Copy(data, over.Get(field).Fields())
	fields[field] = data

	entries := map[string]*file{}
	maps.Copy(entries, o.entries)
	for key := range over.Get(field).Fields() {
		entries[key] = over.entries[key]
	}

	o.node = node{Data: fields, source: over.Source()}
	o.entries = entries
	o.problem = cmp.Or(o.problem, over.problem)
}

// helmChartsRelease reads an entry of helmCharts, in the order of kustomize's generator.
func (s *scope) helmChartsRelease(o *object) *release {
	r := s.newRelease(o)
	entry := s.substitute(*o.chart, o)
	name := cmp.Or(entry.Get("name").Text(), entry.Get("chartName").Text())
	r.name = cmp.Or(entry.Get("releaseName").Text(), name)

	home := cmp.Or(o.file.docs[0].Get("helmGlobals.chartHome").Text(), "charts")
	local := beside(o.file.dir(), filepath.Join(home, name))
	switch {
	case s.chartFile(local) != nil:
		r.useLocalChart(local)
	case entry.Get("repo").Data == nil && entry.Get("chartRepoUrl").Data == nil && o.file.dir() != "":
		r.useMissingChart(filepath.Join(home, name))
	default:
		r.useChart(name, cmp.Or(entry.Get("version").Text(), entry.Get("chartVersion").Text()))
	}

	addFile := func(ref node) {
		if ref.Data != nil {
			r.addFile(ref, beside(o.file.dir(), ref.Text()))
		}
	}
	valuesFile := entry.Get("valuesFile")
	inline := entry.Get("valuesInline")
	if valuesFile.Data == nil {
		valuesFile = entry.Get("values")
	}
	switch merge := entry.Get("valuesMerge").Text(); {
	case merge == "replace" && len(inline.Fields()) > 0:
		r.add(inline)
	case merge == "merge" && valuesFile.Data == nil:
		r.add(inline)
		r.fail(entry, "with valuesMerge: merge, the chart's defaults override valuesInline")
	case merge == "merge":
		r.add(inline)
		addFile(valuesFile)
	default:
		addFile(valuesFile)
		r.add(inline)
	}
	for _, ref := range entry.Get("additionalValuesFiles").Items() {
		addFile(ref)
	}

	r.rejectInsertions(entry)
	return r.finish()
}

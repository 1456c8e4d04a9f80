package gitops

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

// k3sReleases reads a HelmChart and its HelmChartConfig, in the order of k3s: the
// values of the chart, those of the config, and then set. RKE2 has a built-in
// HelmChart, so a HelmChartConfig can be alone.
func (s *scope) k3sReleases(o *object) []*release {
	r := s.newRelease(o)
	declarations := []*object{o}
	spec := s.substitute(o.Get("spec"), o)

	if o.kind() == "HelmChartConfig" {
		if _, err := s.find(o, "HelmChart", o.effectiveNamespace(), o.name()); !errors.Is(err, errNotFound) {
			return nil
		}
		r.useChart(o.name(), "")
		if o.name() != "rke2-cilium" {
			r.fail(o.node, "the HelmChart %s is not in the input: add it with -f", o.name())
		}
	} else {
		r.useChart(spec.Get("chart").Text(), spec.Get("version").Text())
		config, err := s.find(o, "HelmChartConfig", o.effectiveNamespace(), o.name())
		switch {
		case err == nil:
			declarations = append(declarations, config)
		case !errors.Is(err, errNotFound):
			r.failWith("", o.node, "its HelmChartConfig %v", err)
		}
	}

	for _, d := range declarations {
		if d.problem != nil {
			r.problems = append(r.problems, *d.problem)
		}
		r.add(d.Get("spec.valuesContent"))
		r.add(d.Get("spec.values"))
		for _, ref := range d.Get("spec.valuesSecrets").Items() {
			r.addValuesSecret(d, ref)
		}
		r.rejectInsertions(d.Get("spec"))
	}

	r.setAll(spec.Get("set"))
	return []*release{r.finish()}
}

func (r *release) addValuesSecret(from *object, ref node) {
	name := ref.Get("name").Text()
	secret, err := r.find(from, "Secret", from.effectiveNamespace(), name)
	if err != nil {
		r.fail(ref, "it takes values from the Secret %s, which %v", name, err)
		return
	}

	secret.holdsValues = true
	if secret.problem != nil {
		r.problems = append(r.problems, *secret.problem)
	}
	for _, key := range ref.Get("keys").Items() {
		if secret.entry(key.Text()).Data == nil {
			r.fail(key, "the Secret %s has no key %s", name, key.Text())
		}
		r.addEntry(secret, key.Text())
	}
}

// setAll applies a mapping of parameters, or a list of names and values.
func (r *release) setAll(set node) {
	for _, name := range set.Keys() {
		r.setParameter(name, set.Key(name), set.Key(name))
	}
	if set.Fields() != nil {
		return
	}

	for _, item := range set.Items() {
		name := item.Get("name").Text()
		value := item.Get("value")
		switch {
		case name == "" && strings.Contains(value.Text(), "="): // Ansible
			r.set(value.Text(), item)
		case value.Data == nil:
			r.setParameter(name, node{Data: placeholder.Hide("<" + name + ">")}, item)
		default:
			r.setParameter(name, value, item)
		}
	}
}

// openShiftRelease reads the values of Cilium's operator for OpenShift.
func (s *scope) openShiftRelease(o *object) *release {
	r := s.newRelease(o)
	r.useChart("cilium", "")
	r.openShift = o.Source()
	r.add(o.Get("spec"))

	if _, nested := r.values["cilium"]; nested {
		r.form = umbrellaChart
		r.alias = "cilium"
	}
	return r.finish()
}

// The fields of the tools that declare a chart and its values in one mapping: Cluster API's
// HelmChartProxy, Helmfile, Fleet, Sveltos, k0s, Crossplane and Ansible's helm module.
var (
	chartFields   = []string{"chart.name", "chart", "chartName", "chartname", "chart_ref"}
	versionFields = []string{"chart.version", "version", "chartVersion", "chart_version"}
	fileFields    = []string{"valuesFiles", "values_files", "valueFiles"}
	valuesFields  = []string{"values", "valuesTemplate", "release_values"}
	setFields     = []string{"set", "set_values", "setString"}
	// otherValues matches the fields that could add more.
	otherValues = lazy.Regexp(`(?i)values|^set|secrets|patches|transformers|inherit|postRender|kustomize`)
	// aboutValues only say how to upgrade.
	aboutValues = lazy.Regexp(`(?i)^(re(set|use)|skip)`)
)

func firstOf(n node, fields []string) string {
	for _, field := range fields {
		if value := n.Get(field); value.Data != nil && value.Fields() == nil {
			return value.Text()
		}
	}
	return ""
}

// otherReleases finds Cilium's chart at any depth of a document.
func (s *scope) otherReleases(o *object) (all []*release) {
	// Flux's HelmChart has no values, and the labels of rendered objects name their chart.
	if o.kind() == "HelmChart" || o.file.consumed || !strings.Contains(o.Text(), "cilium") {
		return nil
	}

	o.walk(func(n node) bool {
		name := firstOf(n, chartFields)
		if !isCiliumChart(name) {
			return len(n.path) == 0 || !slices.Contains([]string{"metadata", "selector", "status"}, n.path[len(n.path)-1])
		}

		all = append(all, s.otherRelease(o, s.substitute(n, o), name))
		return false
	})
	return all
}

// isKnownTool reports whether a mapping that names a chart has all of the release's
// values. In someone's own format, a convention may add a file.
func isKnownTool(o *object, spec node) bool {
	path := strings.Join(spec.path, ".")
	helmfile := o.kind() == "" && strings.HasPrefix(path, "releases.") && (strings.Contains(o.file.path, "helmfile") || o.Get("repositories").Data != nil)
	k0s := strings.Contains(path, "extensions.helm.charts.")
	fleet := path == "helm" && stem(o.file.path) == "fleet"
	ansible := spec.Get("chart_ref").Data != nil

	return helmfile || k0s || fleet || ansible ||
		slices.Contains([]string{"HelmChartProxy", "HelmReleaseProxy", "ClusterProfile", "Profile", "Release"}, o.kind())
}

// templateFor returns the template from which an Ansible task in a file renders a path, or "".
func (s *scope) templateFor(f *file, path string) (found string) {
	for _, doc := range f.docs {
		doc.walk(func(n node) bool {
			if n.Get("dest").Text() != path || path == "" {
				return true
			}
			for _, dir := range []string{".", "templates", "../templates"} {
				if template := beside(beside(f.dir(), dir), n.Get("src").Text()); isFile(template) {
					found = template
				}
			}
			return false
		})
	}
	return found
}

func (s *scope) otherRelease(o *object, spec node, chart string) *release {
	r := s.newRelease(o)
	r.name = cmp.Or(r.name, spec.Get("kubeContext").Text(), spec.Get("name").Text())
	o.holdsValues = true
	if !isKnownTool(o, spec) {
		r.fail(spec, "it declares Cilium's chart for a tool that the check does not know, which may add values")
	}

	switch local := beside(o.file.dir(), chart); {
	case s.chartFile(local) != nil:
		r.useLocalChart(local)
	case strings.HasPrefix(chart, "."):
		r.useMissingChart(chart)
	default:
		r.useChart(chart, firstOf(spec, versionFields))
	}

	var files []node
	for _, field := range fileFields {
		files = append(files, spec.Get(field).Items()...)
	}
	// Fleet lets the files override the values, and Ansible does the opposite.
	if spec.Get("values_files").Data == nil {
		r.addValuesFields(spec)
	}
	for _, ref := range files {
		r.addFile(ref, cmp.Or(s.templateFor(o.file, ref.Text()), beside(o.file.dir(), ref.Text())))
	}
	if spec.Get("values_files").Data != nil {
		r.addValuesFields(spec)
	}
	for _, field := range setFields {
		r.setAll(spec.Get(field))
	}

	known := slices.Concat(fileFields, valuesFields, setFields)
	for _, key := range spec.Keys() {
		if otherValues().MatchString(key) && !aboutValues().MatchString(key) && !slices.Contains(known, key) {
			r.fail(spec.Key(key), "the check does not read %s", key)
		}
	}
	for _, field := range []string{"targetCustomizations", "spec.patches", "helmDefaults.args", "helmDefaults.postRenderer"} {
		if o.Get(field).Data != nil {
			r.fail(o.Get(field), "the check does not read %s", field)
		}
	}

	r.rejectInsertions(spec)
	return r.finish()
}

func (r *release) addValuesFields(spec node) {
	for _, field := range valuesFields {
		_, isList := spec.Get(field).Data.([]any)
		for _, item := range spec.Get(field).Items() {
			// Helmfile's list has mappings and the names of files.
			if path, isText := item.Data.(string); isText && isList {
				r.addFile(item, beside(r.of.file.dir(), path))
			} else {
				r.add(item)
			}
		}
	}
}

const unsupportedForm = "%s configures Cilium in a form that the check does not read"

// unsupportedAnchors names the documents that have Cilium's settings in a form that no
// function reads, such as a kOps Cluster or Kubespray's variables.
func (s *scope) unsupportedAnchors() []*anchor {
	var found []node
	for _, o := range s.objects {
		if o.Data == nil || o.holdsValues || o.file.consumed || isRendered(o) || slices.Contains(s.named, o) {
			continue
		}

		o.walk(func(n node) bool {
			for _, key := range n.Keys() {
				section := (key == "cilium" || key == "rke2-cilium") && n.Key(key).Fields() != nil
				if section || (len(n.path) == 0 && strings.HasPrefix(key, "cilium_")) {
					found = append(found, n.Key(key))
					return false
				}
			}
			if n.path != nil && n.Fields() != nil && typicalText().MatchString(n.Text()) && settings.Resemble(n.Fields()) == settings.Certain {
				found = append(found, n)
				return false
			}
			return true
		})
	}
	if found == nil || s.named != nil || slices.ContainsFunc(s.objects, isConfig) {
		return nil
	}

	return []*anchor{{loose: true, read: func(s *scope) *release {
		r := s.newRelease(nil)
		for _, n := range found {
			r.failWith(getConfig, n, unsupportedForm, n.path[len(n.path)-1])
		}
		return r
	}}}
}

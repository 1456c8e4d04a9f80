package gitops

import (
	"cmp"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"causeway/internal/cilium"
	"causeway/k8s/migrate/internal/placeholder"
)

// fluxRelease reads a HelmRelease in the order of Flux's helm-controller: the chart's
// values files, valuesFrom, and then values.
func (s *scope) fluxRelease(o *object) *release {
	r := s.newRelease(o)
	spec := s.substitute(o.Get("spec"), o)
	r.readFluxChart(spec)

	for _, ref := range spec.Get("valuesFrom").Items() {
		r.addReference(ref)
	}
	r.add(spec.Get("values"))

	// Flux's documentation lets a targetPath override the inline values. In its code, that
	// depends on whether both share a mapping. Where they disagree, either may count.
	for _, ref := range spec.Get("valuesFrom").Items() {
		if path := ref.Get("targetPath").Text(); path != "" && spec.Get("values").Get(path).Data != nil {
			r.set(path+"="+placeholder.Hide("<targetPath or values>"), ref)
		}
	}

	for _, renderer := range spec.Get("postRenderers").Items() {
		text := renderer.Text()
		config := strings.Contains(text, cilium.ConfigName) || strings.Contains(text, "kind=ConfigMap") || strings.Contains(text, "/data/")
		// A target needs no kind.
		agent := strings.Contains(text, "DaemonSet") || !strings.Contains(text, "Deployment")
		if config || (agent && changesAgent().MatchString(text)) {
			r.failWith(getConfig, renderer, "a post-renderer may change Cilium's settings")
		}
	}
	if spec.Get("valueFileSecrets").Data != nil {
		r.fail(spec.Get("valueFileSecrets"), "the check does not read valueFileSecrets")
	}

	r.rejectInsertions(spec)
	return r.finish()
}

func (r *release) readFluxChart(spec node) {
	namespace := r.of.effectiveNamespace()
	template := spec.Get("chart.spec")

	switch ref := spec.Get("chartRef"); {
	case ref.Data != nil:
		source, err := r.find(r.of, ref.Get("kind").Text(), cmp.Or(ref.Get("namespace").Text(), namespace), ref.Get("name").Text())
		if err != nil {
			if isCiliumChart(ref.Get("name").Text()) {
				r.name = "cilium"
			}
			return
		}

		template = r.substitute(source.Get("spec"), source)
		if source.kind() == "OCIRepository" {
			r.useChart(template.Get("url").Text(), cmp.Or(template.Get("ref.semver").Text(), template.Get("ref.tag").Text()))
			return
		}
	case spec.Get("chart.name").Data != nil: // Flux 1
		r.useChart(spec.Get("chart.name").Text(), spec.Get("chart.version").Text())
		return
	case template.Get("chart").Data == nil:
		r.fail(r.of.node, "%s has no chart, so it is a patch: check the directory of its kustomization", r.of)
		return
	}

	name := template.Get("chart").Text()
	ref := template.Get("sourceRef")
	files := append(template.Get("valuesFile").Items(), template.Get("valuesFiles").Items()...)
	if kind := ref.Get("kind").Text(); kind != "GitRepository" && kind != "Bucket" {
		r.useChart(name, template.Get("version").Text())
		for _, file := range files {
			if file.Text() != "values.yaml" {
				r.fail(file, "the values file %s is inside the chart, which the check does not fetch", file.Text())
			}
		}
		return
	}

	// These files replace the chart's values.yaml.
	if dir := r.inRepository(r.of.file, name); files != nil && r.chartFile(dir) != nil {
		r.nameLocalChart(dir)
	} else if source, err := r.find(r.of, "GitRepository", "", ref.Get("name").Text()); err == nil {
		r.useRepositoryChart(source.Get("spec.url").Text(), name, source.Get("spec.ref.tag").Text())
	} else {
		r.useRepositoryChart("", name, "")
	}
	for _, file := range files {
		r.addFile(file, r.inRepository(r.of.file, filepath.Clean(file.Text())))
	}
}

// addReference merges an entry of valuesFrom.
func (r *release) addReference(ref node) {
	kind := ref.Get("kind").Text()
	name := ref.Get("name").Text()
	key := cmp.Or(ref.Get("valuesKey").Text(), "values.yaml")
	path := ref.Get("targetPath").Text()
	optional := ref.Get("optional").Data == true
	if (kind != "ConfigMap" && kind != "Secret") || placeholder.In(key+path) {
		r.fail(ref, "an entry of valuesFrom names no ConfigMap or Secret with a literal key")
		return
	}

	holder, err := r.find(r.of, kind, r.of.effectiveNamespace(), name)
	if err == nil {
		holder.holdsValues = true
	}

	switch missing := errors.Is(err, errNotFound); {
	case missing && optional && r.SkipOptional:
		r.note("The optional %s %s is not in the input, and is taken not to exist", kind, name)
	case path != "" && (err != nil || holder.problem != nil):
		// Only that value is unknown.
		r.set(path+"="+placeholder.Hide("<"+key+" of "+kind+" "+name+">"), ref)
	case missing && optional:
		r.fail(ref, "the optional %s %s is not in the input: add it with -f, or pass --assume-defaults if it does not exist", kind, name)
	case missing:
		r.fail(ref, "it takes values from the %s %s, which is not in the input: "+
			"add its manifest, or the directory of its kustomization, with -f", kind, name)
	case err != nil:
		r.failWith("", ref, "the %s %s %v", kind, name, err)
	case holder.problem != nil:
		r.problems = append(r.problems, *holder.problem)
	case holder.entry(key).Data == nil:
		// A template may add the key.
		if !optional || slices.ContainsFunc(holder.Get(textField(kind)).Items(), isInserted) {
			r.fail(ref, "the %s %s has no key %s", kind, name, key)
		}
	case path != "":
		value := strings.TrimSpace(r.substitute(holder.entry(key), holder).Text())
		value = strings.Trim(value, `"'`)
		if kind == "Secret" {
			// What follows a comma would become a key, which the report prints.
			r.setParameter(path, node{Data: value}, holder.entry(key))
		} else {
			r.set(path+"="+value, holder.entry(key))
		}
	default:
		r.addEntry(holder, key)
	}
}

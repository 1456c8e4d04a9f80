package gitops

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"

	"causeway/k8s/migrate/internal/placeholder"
)

func isApplication(o *object) bool { return o.kind() == "Application" && o.inGroup("argoproj.io") }

// applicationSources follows Argo CD, which ignores source if there are sources.
func applicationSources(o *object) []node {
	if sources := o.Get("spec.sources").Items(); sources != nil {
		return sources
	}
	return o.Get("spec.source").Items()
}

func (s *scope) argoReleases(o *object) (all []*release) {
	for _, source := range applicationSources(o) {
		if r := s.argoRelease(o, s.substitute(source, o)); r != nil {
			r.rejectInsertions(o.Get("spec"), source, source.Get("helm"))
			all = append(all, r.finish())
		}
	}
	return all
}

// argoRelease reads a source in Argo CD's order: valueFiles, valuesObject or else
// values, and then parameters. It returns nil if the source is no chart.
func (s *scope) argoRelease(o *object, source node) *release {
	r := s.newRelease(o)
	helm := source.Get("helm")
	path := source.Get("path").Text()
	url := source.Get("repoURL").Text()
	revision := source.Get("targetRevision").Text()
	local := s.inRepository(o.file, path)

	dir := ""
	switch {
	case source.Get("chart").Data != nil:
		r.useChart(source.Get("chart").Text(), revision)
	case strings.HasPrefix(url, "oci://"):
		r.useChart(url, revision)
	case path == "", isDir(local) && s.chartFile(local) == nil && helm.Data == nil:
		return nil
	case local == "" && helm.Data == nil && !isCiliumChart(path):
		return nil
	default:
		dir = r.useRepositoryChart(url, path, revision)
	}

	if plugin := source.Get("plugin"); plugin.Data != nil {
		r.failWith("argocd app manifests "+quote(o.name()), plugin, "a plugin renders %s", o)
	}
	for _, name := range []string{".argocd-source.yaml", ".argocd-source-" + o.name() + ".yaml"} {
		if f := s.open(beside(dir, name)); f != nil {
			r.failWith("argocd app manifests "+quote(o.name()), node{source: f.path}, "it overrides the source of %s", o)
		}
	}

	r.addValueFiles(helm, dir)
	if object := helm.Get("valuesObject"); object.Data != nil {
		r.add(object)
	} else {
		r.add(helm.Get("values"))
	}

	// Helm applies --set-string after --set.
	for _, forceString := range []bool{false, true} {
		for _, p := range helm.Get("parameters").Items() {
			if (p.Get("forceString").Data == true) == forceString {
				r.setParameter(p.Get("name").Text(), p.Get("value"), p)
			}
		}
	}
	for _, p := range helm.Get("fileParameters").Items() {
		r.setParameter(p.Get("name").Text(), node{Data: placeholder.Hide("<" + p.Get("path").Text() + ">")}, p)
	}
	return r
}

// valueFilePath returns a path from the repository's root, or else from the chart's directory.
func valueFilePath(ref string) (path string, fromRoot bool) {
	// A ref in upper case looks like a variable.
	if first := placeholder.First(ref); strings.HasPrefix(ref, placeholder.Hide(first)+"/") && variable().MatchString(first) && first[1] != '{' {
		ref = "$" + strings.TrimPrefix(ref, placeholder.Hide(first))
	}

	if strings.HasPrefix(ref, "$") || strings.HasPrefix(ref, "/") {
		_, path, _ = strings.Cut(ref, "/")
		return path, true
	}
	return ref, false
}

// addValueFiles takes the directory of a local chart, or "".
func (r *release) addValueFiles(helm node, dir string) {
	refs := helm.Get("valueFiles").Items()
	paths := make([]string, len(refs))
	// A missing file is known to be absent only in a repository that is in the input.
	repositories := map[string]bool{"": dir != ""}
	repositoryOf := func(ref node) string {
		name, _, _ := strings.Cut(ref.Text(), "/")
		if _, fromRoot := valueFilePath(ref.Text()); !fromRoot {
			return ""
		}
		return name
	}

	for i, ref := range refs {
		path, fromRoot := valueFilePath(ref.Text())
		paths[i] = beside(dir, path)
		if fromRoot {
			paths[i] = r.inRepository(r.of.file, path)
			seen := cmp.Or(paths[i], r.inRepository(r.of.file, filepath.Dir(path)))
			repositories[repositoryOf(ref)] = repositories[repositoryOf(ref)] || (seen != "" && filepath.Dir(path) != ".") || paths[i] != ""
		}
	}

	mayBeMissing := helm.Get("ignoreMissingValueFiles").Data == true
	for i, ref := range refs {
		literal := !placeholder.In(ref.Text()) && !isRemote(ref.Text()) && !strings.ContainsAny(ref.Text(), "*?[")
		absent := !isFile(paths[i]) && r.namedFile(ref.Text()) == nil

		switch {
		case r.form == ciliumChart && dir == "" && ref.Text() == "values.yaml":
			// That is the chart's own file.
		case mayBeMissing && absent && literal && (repositories[repositoryOf(ref)] || r.SkipOptional || slices.Contains(r.of.route, unlisted)):
			r.note("The optional values file %s does not exist", ref.Text())
		case r.form == ciliumChart && dir == "" && absent && literal && repositoryOf(ref) == "" && !strings.HasPrefix(ref.Text(), "/"):
			r.fail(ref, "Argo CD looks for the values file %s inside the chart, which the check does not fetch: name it with -f", ref.Text())
		default:
			r.addFile(ref, paths[i])
		}
	}
}

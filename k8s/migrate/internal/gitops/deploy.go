package gitops

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A deployment collects the objects that follow from one file: through kustomizations,
// Flux's Kustomizations and Argo CD's Applications.
type deployment struct {
	*loader
	// reached has the files that it has followed, and within those that it has not finished.
	reached map[*file]bool
	within  []*file
	// dry is set to learn only what is reached.
	dry bool
}

// maxDepth ends chains of links that lead back to their own directory.
const maxDepth = 40

// deployAll returns the objects of the inputs that no other input deploys. An object
// occurs once for each of those that leads to it.
func (l *loader) deployAll() (all []*object) {
	reach := map[*file]map[*file]bool{}
	for _, f := range l.inputs {
		l.progress("following %s", f.path)
		d := deployment{loader: l, reached: map[*file]bool{}, dry: true}
		d.deployFile(f)
		reach[f] = d.reached
	}

	// A root that deploys itself is a cycle, so the largest one counts, or else the kustomization.
	size := func(f *file) int {
		if isKustomization(f) {
			return 2*len(reach[f]) + 1
		}
		return 2 * len(reach[f])
	}
	deployed := map[*file]bool{}
	for _, f := range slices.SortedStableFunc(slices.Values(l.inputs), func(a, b *file) int { return size(b) - size(a) }) {
		for other := range reach[f] {
			if !deployed[f] && other != f {
				deployed[other] = true
			}
		}
	}

	for _, f := range l.inputs {
		if !deployed[f] {
			l.progress("applying the patches of %s", f.path)
			d := deployment{loader: l, reached: map[*file]bool{}}
			all = append(all, d.deployFile(f)...)
		}
	}
	return all
}

// deployFile returns a file's objects, and all that those deploy.
func (d *deployment) deployFile(f *file) []*object { return d.follow(d.resourcesOf(f)) }

// resourcesOf returns a file's objects, or a kustomization's output.
func (d *deployment) resourcesOf(f *file) []*object {
	if slices.Contains(d.within, f) || len(d.within) > maxDepth {
		return nil
	}
	d.reached[f] = true
	if !isKustomization(f) {
		return d.objects(f)
	}

	d.within = append(d.within, f)
	defer func() { d.within = d.within[:len(d.within)-1] }()
	return d.kustomize(f, nil)
}

// follow adds what Flux's and Argo CD's objects deploy, unless they have done so before.
func (d *deployment) follow(objects []*object) (all []*object) {
	for _, o := range objects {
		generated := []*object{o}
		if o.kind() == "ApplicationSet" && o.inGroup("argoproj.io") {
			generated = d.generateApplications(o)
		}

		for _, o := range generated {
			all = append(all, o)
			if !slices.Contains(d.within, o.file) && len(d.within) <= maxDepth {
				d.within = append(d.within, o.file)
				all = append(all, d.follow(d.deployedBy(o))...)
				d.within = d.within[:len(d.within)-1]
			}
		}
	}
	return all
}

func isFluxKustomization(o *object) bool {
	return o.kind() == "Kustomization" && o.Get("spec").Data != nil
}

func (d *deployment) deployedBy(o *object) (all []*object) {
	switch {
	case isFluxKustomization(o):
		// Only the inline variables are known before the clusters are told apart.
		spec := (&scope{loader: d.loader}).substitute(o.Get("spec"), o)
		all = d.deployPath(o, spec.Get("path").Text(), true, spec, spec.Get("targetNamespace").Text())
		for _, child := range all {
			child.deployer = o
		}
	case isApplication(o):
		for _, source := range applicationSources(o) {
			all = append(all, d.deploySource(o, source)...)
		}
	}

	for _, child := range all {
		child.route = slices.Concat(o.route, []string{o.name()}, child.route)
		child.deployedBy = slices.Insert(child.deployedBy, 0, o.Source())
		child.problem = cmp.Or(child.problem, o.problem)
	}
	return all
}

// deploySource returns the objects in one of an Application's sources.
func (d *deployment) deploySource(by *object, source node) []*object {
	path := source.Get("path").Text()
	changes := source.Get("kustomize")
	if path == "" {
		return nil
	}

	recursive := source.Get("directory.recurse").Data == true
	objects := d.deployPath(by, path, recursive, changes, changes.Get("namespace").Text())
	if plugin := source.Get("plugin"); plugin.Get("env").Data != nil || plugin.Get("parameters").Data != nil {
		k := overlay{command: "argocd app manifests " + quote(by.name())}
		k.taint(objects, plugin, "a plugin renders "+by.String())
	}
	return objects
}

// deployPath returns the objects at a path of a repository, after the patches and
// components in changes.
func (d *deployment) deployPath(by *object, path string, recursive bool, changes node, namespace string) []*object {
	dir := ""
	if filepath.Clean(strings.TrimPrefix(path, "/")) != "." { // That is mostly another repository.
		dir = d.inRepository(by.file, path)
	}
	if !isDir(dir) {
		return undeployed(by, path, changes)
	}
	if d.chartFile(dir) != nil {
		return nil // It is a release.
	}

	k := overlay{deployment: d, file: by.file, dir: dir, spec: changes}
	k.command = "kubectl kustomize " + quote(dir)
	if isFluxKustomization(by) {
		k.command = "flux build kustomization " + quote(by.name()) + " --path " + quote(dir)
	} else if changes.Data != nil {
		k.command = "argocd app manifests " + quote(by.name())
	}

	objects := k.patch(k.addComponents(d.directory(dir, recursive)))
	setNamespace(objects, namespace)
	return objects
}

// undeployed reports a path that is not in the input, if that could matter.
func undeployed(by *object, path string, changes node) []*object {
	patches := changes.Get("patches").Text()
	switch {
	case typicalText().MatchString(patches), changesValues().MatchString(patches) && strings.Contains(patches+path, "cilium"):
		return []*object{by.file.newProblem("", "%s: %s patches Cilium in %s, which is not in the input: "+
			"add the repository with -f", by.Source(), by, path)}
	case aboutCilium().MatchString(path):
		return []*object{by.file.newNote("%s deploys %s, which is not in the input", by, path)}
	}
	return nil
}

// directory returns the objects in a directory, as Flux and Argo CD collect them.
func (d *deployment) directory(dir string, recursive bool) (all []*object) {
	if f := d.kustomizationIn(dir); f != nil {
		return d.resourcesOf(f)
	}

	entries, _ := os.ReadDir(dir) // The caller has seen the directory.
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		switch extension := filepath.Ext(path); {
		case isIgnored(entry.Name()):
		case entry.IsDir() && recursive && d.chartFile(path) == nil:
			all = append(all, d.directory(path, true)...)
		case extension == ".yaml", extension == ".yml", extension == ".json":
			// Values files that lie among the manifests stay on their own.
			if f := d.open(path); f != nil && slices.ContainsFunc(f.docs, func(n node) bool { return n.Get("kind").Data != nil }) {
				all = append(all, d.resourcesOf(f)...)
			}
		}
	}
	return all
}

func setNamespace(objects []*object, namespace string) {
	for _, o := range objects {
		o.namespace = cmp.Or(namespace, o.namespace)
	}
}

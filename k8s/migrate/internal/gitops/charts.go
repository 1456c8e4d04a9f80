package gitops

import (
	"cmp"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
)

// A form is what is known of a release's chart.
type form int

const (
	// unnamedChart is a remote one whose name is not in the input.
	unnamedChart form = iota
	ciliumChart
	// umbrellaChart is a local one that depends on Cilium's.
	umbrellaChart
	// missingChart is in a repository that is not in the input.
	missingChart
	otherChart
)

type chart struct {
	form      form
	chartName string
	// version is that of Cilium's chart.
	version string
	// alias is the key of Cilium's values in an umbrella chart, and condition enables them.
	alias, condition string
	// prefix is what the umbrella chart's keys have before Cilium's, once the values lack it.
	prefix string
}

// chartReference matches a name, a URL or an archive of Cilium's chart, or RKE2's copy.
var chartReference = lazy.Regexp(`^(rke2-)?cilium(?:[-:]v?(\d[\w.+-]*?))?(?:\.tgz)?(?:@sha256:\w+)?$`)

func isCiliumChart(name string) bool { return chartReference().MatchString(path.Base(name)) }

// useChart names a remote chart.
func (r *release) useChart(name, version string) {
	r.chartName = name
	r.version = version
	match := chartReference().FindStringSubmatch(path.Base(name))

	switch {
	case name == "" || placeholder.In(path.Base(name)):
		r.form = unnamedChart
	case match == nil:
		r.form = otherChart
	default:
		r.form = ciliumChart
		r.version = cmp.Or(version, match[2])
	}

	if match != nil && match[1] != "" {
		r.addDocument(node{source: "the defaults of rke2-cilium", Data: tree{
			"ipam": tree{"mode": "kubernetes"}, "cni": tree{"chainingMode": "portmap"}, "hubble": tree{"enabled": false},
		}}, nil)
	}
}

func (r *release) useMissingChart(path string) {
	r.form = missingChart
	r.chartName = path
}

// useRepositoryChart names a chart by its path in a Git repository, and returns its directory or "".
func (r *release) useRepositoryChart(url, path, revision string) string {
	if strings.HasSuffix(strings.TrimSuffix(url, ".git"), "github.com/cilium/cilium") {
		r.useChart(path, revision)
		return ""
	}

	dir := r.inRepository(r.of.file, path)
	if r.chartFile(dir) == nil {
		r.useMissingChart(path)
		return ""
	}
	r.useLocalChart(dir)
	return dir
}

// chartFile returns a directory's Chart.yaml, or nil.
func (l *loader) chartFile(dir string) *file {
	f := l.openOrTemplate(beside(dir, "Chart.yaml"))
	if f == nil || len(f.docs) == 0 {
		return nil
	}
	return f
}

// chartOfTemplate returns the directory of the chart whose template a file is, or "".
func (l *loader) chartOfTemplate(f *file) string {
	for dir := f.dir(); dir != "" && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if filepath.Base(dir) == "templates" && l.chartFile(filepath.Dir(dir)) != nil {
			return filepath.Dir(dir)
		}
	}
	return ""
}

// isCiliumsOwnChart reports whether a directory is a copy of Cilium's chart.
func (l *loader) isCiliumsOwnChart(dir string) bool {
	f := l.chartFile(dir)
	if f == nil || l.dependency(dir).Data != nil {
		return false
	}

	metadata := f.docs[0]
	upstream := strings.Contains(metadata.Get("home").Text()+metadata.Get("sources").Text(), "cilium")
	return isFile(filepath.Join(dir, "templates", "cilium-configmap.yaml")) || (upstream && isCiliumChart(metadata.Get("name").Text()))
}

// dependency returns a chart's dependency on Cilium's, or the zero node.
func (l *loader) dependency(dir string) node {
	for _, f := range []*file{l.chartFile(dir), l.open(beside(dir, "requirements.yaml"))} {
		if f == nil || len(f.docs) == 0 {
			continue
		}

		all := f.docs[0].Get("dependencies").Items()
		if i := slices.IndexFunc(all, func(d node) bool { return isCiliumChart(d.Get("name").Text()) }); i >= 0 {
			return all[i]
		}
	}

	// Helm also installs an unlisted chart in charts/.
	if l.chartFile(beside(dir, "charts/cilium")) != nil {
		return node{Data: tree{"name": "cilium"}}
	}
	return node{}
}

// useLocalChart names a chart by its directory, and adds its own values.
func (r *release) useLocalChart(dir string) {
	r.nameLocalChart(dir)
	if f := r.openOrTemplate(filepath.Join(dir, "values.yaml")); f != nil {
		r.addValuesFile(f, nil)
	}
}

func (r *release) nameLocalChart(dir string) {
	metadata := r.chartFile(dir)
	metadata.consumed = true
	r.chartName = dir

	switch dependency := r.dependency(dir); {
	case dependency.Data != nil:
		r.form = umbrellaChart
		r.version, r.condition = dependency.Get("version").Text(), dependency.Get("condition").Text()
		r.alias = cmp.Or(dependency.Get("alias").Text(), dependency.Get("name").Text())
		r.addSubchart(dir, dependency)
	case r.isCiliumsOwnChart(dir):
		r.form = ciliumChart
		r.version = metadata.docs[0].Get("version").Text()
	case metadata.docs[0].Err() != nil:
		r.form = missingChart
	default:
		r.form = otherChart
	}
}

// addSubchart adds the values of a dependency that is a local directory, which may have been edited.
func (r *release) addSubchart(dir string, dependency node) {
	path, isLocal := strings.CutPrefix(dependency.Get("repository").Text(), "file://")
	if !isLocal {
		path = "charts/" + dependency.Get("name").Text()
	}

	subchart := beside(dir, path)
	if r.chartFile(subchart) == nil {
		if isLocal {
			r.fail(dependency, "the chart %s is not in the input", path)
		}
		return
	}
	if r.dependency(subchart).Data != nil {
		r.fail(dependency, "the chart %s wraps Cilium's once more", path)
		return
	}

	inner := r.newRelease(nil)
	inner.useLocalChart(subchart)
	r.values = tree{r.alias: inner.values}
	r.version = cmp.Or(inner.version, r.version)
	r.read = inner.read
	r.problems = append(r.problems, inner.problems...)
	for path, origin := range inner.origins {
		r.origins[r.alias+"."+path] = origin
	}
}

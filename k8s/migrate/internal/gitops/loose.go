package gitops

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/settings"
)

// This file handles the values that no release refers to.

// isLoose reports whether a document could be such values.
func isLoose(o *object) bool {
	return o.Fields() != nil && o.kind() == "" && !o.holdsValues && !o.file.consumed && filepath.Base(o.file.path) != "Chart.yaml"
}

// ciliumPart returns the values under "cilium", if there are some, or all.
func ciliumPart(n node) node {
	if nested := n.Key("cilium"); nested.Fields() != nil {
		return nested
	}
	return n
}

// rejectTwoLevels reports values of Cilium both under "cilium" and beside it. Which of
// them count depends on the chart.
func (r *release) rejectTwoLevels(n node) {
	if n.Key("cilium").Fields() != nil && settings.Resemble(n.Fields()) == settings.Certain {
		r.failWith("", n.Key("cilium"), "Cilium's values are both under cilium and beside it: "+
			"add the umbrella chart with -f, or remove those that have no effect")
	}
}

// checkInventories reports the variables for Cilium that no file in the input uses, so
// that a role from elsewhere does, such as Kubespray's.
func (r *release) checkInventories() {
	for _, o := range r.objects {
		for _, key := range o.Keys() {
			uses := func(f *file) bool { return f != o.file && strings.Contains(f.text, key) }
			if strings.HasPrefix(key, "cilium_") && strings.Count(o.file.text, key) == 1 && !slices.ContainsFunc(r.inputs, uses) {
				r.failWith(getConfig, o.Key(key), unsupportedForm, key)
			}
		}
	}
}

// namedValues returns the values that the user has named, in order.
func (s *scope) namedValues() (all []*object) {
	for _, o := range s.objects {
		if o.named && isLoose(o) {
			all = append(all, o)
		}
	}
	return all
}

// addNamed merges the values that the user has named, as Helm's -f would. Whether they
// come before or after those of a release is unknown.
func (r *release) addNamed(named []*object) {
	own := r.newRelease(nil)
	for _, o := range named {
		// Helm reads a chart's values.yaml before any other file.
		if dir := r.chartFor(o); dir != "" && own.values == nil && r.values == nil {
			own.useLocalChart(dir)
		}

		values := ciliumPart(o.node)
		if own.form == umbrellaChart {
			values = o.node
		} else {
			r.rejectTwoLevels(o.node)
		}
		fields := values.Fields()
		fits := len(fields) == 0 || settings.AllKnown(fields) || settings.Resemble(fields) > settings.Foreign

		switch {
		case o.Get("apiVersion").Data != nil && o.Get("metadata").Data != nil:
			r.failWith("", o.node, "the object has no kind")
		case fits || own.form == umbrellaChart:
			own.addDocument(values, o)
		case o.file.commands().installs != nil:
			r.fail(node{source: o.file.path}, scriptAdvice)
		case strings.Contains(o.Text(), "cilium"):
			r.failWith(getConfig, o.node, "it is neither a Kubernetes object nor Cilium's Helm values")
		default:
			r.failWith("", o.node, "it is neither a Kubernetes object nor Cilium's Helm values")
		}
	}
	if own.form == umbrellaChart {
		own.descend()
	}

	r.problems = append(r.problems, own.problems...)
	r.version = cmp.Or(r.version, own.version)
	if len(own.values) == 0 && own.form != umbrellaChart {
		return
	}
	if path, _ := r.conflict("", r.values, node{Data: own.values}); path != "" {
		r.failWith("", node{source: own.locate(path)}, "%s has another value in %s, and the release does not refer to this file. "+
			"To override a value, use --set", path, r.locate(path))
	}

	r.values = merged(r.values, own.values)
	r.read = append(r.read, own.read...)
	maps.Copy(r.origins, own.origins)
}

// chartFor returns the directory of the chart that some values are for, or "". Those
// under "cilium" are for an umbrella chart, which may be anywhere in the input.
func (l *loader) chartFor(values *object) string {
	if dir := l.chartAround(values.file); dir != "" || values.Key("cilium").Fields() == nil || l.chartFile(values.file.dir()) != nil {
		return dir
	}

	best := ""
	closeness := func(dir string) int { return sharedPrefix(strings.Split(filepath.ToSlash(dir), "/"), values.route) }
	for _, f := range l.inputs {
		if filepath.Base(f.path) == "Chart.yaml" && l.dependency(f.dir()).Data != nil && (best == "" || closeness(f.dir()) > closeness(best)) {
			best = f.dir()
		}
	}
	return best
}

// chartAround returns the directory of the chart with Cilium that a values file is for, or "".
func (l *loader) chartAround(f *file) string {
	const maxLevels = 3
	dir := f.dir()
	for range maxLevels {
		if l.chartFile(dir) != nil {
			if l.dependency(dir).Data == nil && !l.isCiliumsOwnChart(dir) {
				return ""
			}
			return dir
		}
		dir = beside(dir, "..")
	}
	return ""
}

// A candidate is a document in a directory that looks like Cilium's values.
type candidate struct {
	*object
	// key is set if the values are in a ConfigMap or a Secret.
	key string
	// chart is the directory of the chart that they are for, or "".
	chart string
}

func (s *scope) candidates() (all []candidate) {
	for _, o := range s.objects {
		if (o.kind() == "ConfigMap" || o.kind() == "Secret") && !o.holdsValues {
			all = append(all, entryCandidates(o)...)
		}
		isTalosConfig := o.Get("machine").Data != nil
		if o.named || !isLoose(o) || o.Get("apiVersion").Data != nil || isTalosConfig {
			continue
		}

		// The words of such a command also occur in the chart's default values.
		if installsCilium().MatchString(o.Text()) && settings.Resemble(o.Fields()) != settings.Certain {
			continue
		}

		chart := s.chartFor(o)
		values := ciliumPart(o.node)
		if alias := s.dependency(chart).Get("alias").Text(); alias != "" {
			values = o.Key(alias)
		}
		likeness := settings.Resemble(values.Fields())
		if chart == "" && o.Key("cilium").Fields() != nil {
			likeness = max(likeness, settings.Resemble(o.Fields()))
		}

		switch {
		case runsNoAgent(values.Fields()):
			o.note = o.Source() + " " + noAgentNote
		case chart != "" && absolute(o.file.path) == absolute(filepath.Join(chart, "values.yaml")):
		case chart == "" && s.chartFile(o.file.dir()) != nil:
			// It is another chart's.
		case likeness == settings.Certain, likeness > settings.Foreign && (chart != "" || inCiliumFolder(o.file.path)):
			all = append(all, candidate{object: o, chart: chart})
		case likeness == settings.Fitting && s.isBesideValues(o):
			all = append(all, candidate{object: o})
		case likeness > settings.Foreign:
			o.doubtful = likeness == settings.Fitting && settings.Decides(values.Fields())
			o.note = o.Source() + " was skipped. If it has Cilium's values, name it with -f"
		}
	}
	return all
}

// isBesideValues reports whether a file's directory, or its parent, has Cilium's values.
func (s *scope) isBesideValues(o *object) bool {
	return slices.ContainsFunc(s.objects, func(other *object) bool {
		return isLoose(other) && contains(filepath.Join(other.file.dir(), ".."), o.file.path) &&
			settings.Resemble(ciliumPart(other.node).Fields()) == settings.Certain
	})
}

func entryCandidates(o *object) (all []candidate) {
	for _, key := range slices.Concat(o.Get("data").Keys(), o.Get("stringData").Keys()) {
		if !strings.Contains(key, "values") && !strings.HasSuffix(key, ".yaml") {
			continue
		}

		for _, doc := range o.entry(key).Embedded() {
			likeness := settings.Resemble(doc.Fields())
			if likeness == settings.Certain || (likeness > settings.Foreign && strings.Contains(o.name(), "cilium")) {
				all = append(all, candidate{object: o, key: key})
				break
			}
		}
	}
	return all
}

var (
	sharedName      = lazy.Regexp(`^((cilium|helm|values)[-._]?)*(common|base|defaults?|shared|global)?([-._](cilium|values))*$`)
	environmentName = lazy.Regexp(`\b(dev|development|test|qa|uat|stage|staging|prod|production)\b`)
)

func stem(path string) string {
	name := filepath.Base(path)
	for _, extension := range []string{".yaml", ".yml", ".json"} {
		name, _, _ = strings.Cut(name, extension)
	}
	return name
}

// underlies reports whether a file, such as common.yaml, is meant to be read with another.
func (c candidate) underlies(other candidate) bool {
	if c.file == other.file || c.chart != other.chart || !sharedName().MatchString(stem(c.file.path)) {
		return false
	}

	dir := c.file.dir()
	switch {
	case dir == other.file.dir():
		return !sharedName().MatchString(stem(other.file.path))
	case contains(dir, other.file.path):
		return true
	}

	// A directory such as base/ is shared by its siblings.
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if baseName().MatchString(filepath.Base(dir)) {
			return !contains(dir, other.file.path) && contains(filepath.Dir(dir), other.file.path)
		}
	}
	return false
}

var baseName = lazy.Regexp(`^_?(common|base|defaults?|shared|global)$`)

// identity is what tells the files of several clusters in one directory apart.
func (c candidate) identity() string {
	values := ciliumPart(c.node)
	cluster := values.Get("cluster.name").Text() + values.Get("cluster.id").Text()
	environment := environmentName().FindString(strings.ReplaceAll(stem(c.file.path), "_", "-"))
	return cmp.Or(cluster+environment, values.Get("k8sServiceHost").Text())
}

// looseAnchors returns an installation for each directory with values, or for each
// file, if they are for different clusters. Each also gets the files that they share.
func (s *scope) looseAnchors() (anchors []*anchor) {
	all := s.candidates()
	var groups [][]candidate
	for _, c := range all {
		if slices.ContainsFunc(all, c.underlies) {
			continue
		}

		i := slices.IndexFunc(groups, func(g []candidate) bool { return g[0].file.dir() == c.file.dir() })
		if i < 0 {
			groups = append(groups, []candidate{c})
		} else {
			groups[i] = append(groups[i], c)
		}
	}

	for _, group := range groups {
		for _, own := range splitByIdentity(group) {
			shared := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return !c.underlies(own[0]) })
			read := func(s *scope) *release { return s.looseRelease(own[0].chart, slices.Concat(shared, own)) }
			anchors = append(anchors, &anchor{route: own[0].route, loose: true, read: read})
		}
	}

	// A chart that no release refers to may also be installed with only its own values.
	for _, o := range s.objects {
		dir := o.file.dir()
		if o.file != s.chartFile(dir) || o.file.consumed || s.chartAround(o.file) == "" {
			continue
		}
		if parent := beside(dir, "../.."); filepath.Base(filepath.Dir(absolute(dir))) == "charts" && s.dependency(parent).Data != nil {
			continue
		}

		extended := slices.ContainsFunc(all, func(c candidate) bool { return absolute(c.chart) == absolute(dir) && c.chart != "" })
		read := func(s *scope) *release { return s.looseRelease(dir, nil) }
		if alone := read(s); alone.isCilium && (!extended || len(alone.values) > 0) {
			anchors = append(anchors, &anchor{route: o.route, loose: true, read: read})
		}
	}
	return anchors
}

// splitByIdentity returns a group for each cluster. The files that name none are in all.
func splitByIdentity(group []candidate) (groups [][]candidate) {
	var identities []string
	for _, c := range group {
		if id := c.identity(); id != "" && !slices.Contains(identities, id) {
			identities = append(identities, id)
		}
	}
	if len(identities) < 2 {
		return [][]candidate{group}
	}

	with := func(id string) []candidate {
		return slices.DeleteFunc(slices.Clone(group), func(c candidate) bool { return c.identity() != id })
	}
	for _, id := range identities {
		groups = append(groups, slices.Concat(with(id), with("")))
	}
	return groups
}

// looseRelease merges values whose order is unknown, after those of a chart.
func (s *scope) looseRelease(chart string, all []candidate) *release {
	r := s.newRelease(nil)
	r.form = ciliumChart
	if chart != "" {
		r.useLocalChart(chart)
	}

	unordered := s.newRelease(nil)
	unordered.alias = r.alias
	for _, c := range all {
		docs := []node{c.node}
		switch {
		case c.key != "":
			docs = c.entry(c.key).Embedded()
		case chart == "":
			docs = []node{ciliumPart(c.node)}
			r.rejectTwoLevels(c.node)
		}

		for _, doc := range docs {
			if path, at := unordered.conflict("", unordered.values, doc); path != "" {
				r.failWith("", at, "%s has another value in %s, and nothing says which file comes last: "+
					"name one cluster's files with -f, in Helm's order", path, unordered.locate(path))
			}
			unordered.addDocument(doc, c.object)
			r.addDocument(doc, c.object)
		}

		r.files = append(r.files, c.file)
		if c.problem != nil {
			r.problems = append(r.problems, *c.problem)
		}
	}

	if len(all) > 1 {
		s.note("No release refers to these values files, so the check takes them to be used together")
	}
	return r.finish()
}

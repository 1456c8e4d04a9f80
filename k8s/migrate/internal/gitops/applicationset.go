package gitops

import (
	"cmp"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

// parameters are those of one Application, by their dotted names.
type parameters map[string]string

// maxApplications bounds the product of a matrix.
const maxApplications = 1000

// generateApplications returns an ApplicationSet's Applications. Parameters that only
// Argo CD knows, such as its clusters' names, stay placeholders. If one is in a path,
// each file that matches gives an Application.
func (l *loader) generateApplications(set *object) (all []*object) {
	sets := []parameters{}
	for _, generator := range set.Get("spec.generators").Items() {
		sets = append(sets, l.generate(set.file, generator)...)
	}
	if len(sets) == 0 {
		sets = []parameters{nil}
	}

	problem := set.problem
	set.Get("spec").walk(func(n node) bool {
		inGenerator := len(n.path) > len(set.path)+2 && n.path[len(set.path)+1] == "generators"
		overrides := n.Get("templatePatch").Data != nil || (inGenerator && changesValues().MatchString(n.Get("template.spec").Text()))
		if overrides {
			problem = &Problem{Text: n.Source() + ": " + set.String() + " changes its template for some Applications", Command: getConfig}
		}
		return !overrides
	})

	for _, p := range sets {
		template := set.Get("spec.template")
		fields, _ := fill(template.Data, p.lookUp).(tree)
		template.Data = merged(fields, tree{"apiVersion": "argoproj.io/v1alpha1", "kind": "Application"})

		application := *set
		application.node = template
		application.problem = problem
		all = append(all, l.bindPaths(&application, 0)...)
	}
	return all
}

var parameterName = lazy.Regexp(`^\{\{-? *\.?([\w.\[\]-]+) *(?:\| *quote *)?-?\}\}$|^\{\{-? *index \.path\.segments (\d+) *-?\}\}$`)

func (p parameters) lookUp(expression string) (string, bool) {
	match := parameterName().FindStringSubmatch(expression)
	if match == nil {
		return "", false
	}

	value, ok := p[cmp.Or(match[1], "path["+match[2]+"]")]
	return value, ok
}

func (p parameters) addFields(prefix string, fields tree) {
	for key, value := range fields {
		if inner, ok := value.(tree); ok {
			p.addFields(prefix+key+".", inner)
		} else if _, isList := value.([]any); !isList {
			p[prefix+key] = settings.Text(value)
		}
	}
}

// generate evaluates the generators that need no cluster: list, git and matrix.
func (l *loader) generate(from *file, generator node) (all []parameters) {
	switch {
	case generator.Get("list.elements").Data != nil:
		for _, element := range generator.Get("list.elements").Items() {
			p := parameters{}
			p.addFields("", element.Fields())
			all = append(all, p)
		}
	case generator.Get("git").Data != nil:
		all = l.generateFromGit(from, generator.Get("git"))
	case len(generator.Get("matrix.generators").Items()) == 2:
		for _, outer := range l.generate(from, generator.Get("matrix.generators.0")) {
			second := generator.Get("matrix.generators.1")
			second.Data = fill(second.Data, outer.lookUp)
			for _, inner := range l.generate(from, second) {
				maps.Copy(inner, outer)
				all = append(all, inner)
			}
		}
	}

	if all == nil {
		return []parameters{{}}
	}
	return all[:min(len(all), maxApplications)]
}

func (l *loader) generateFromGit(from *file, git node) (all []parameters) {
	var included, excluded []string
	for _, entry := range slices.Concat(git.Get("directories").Items(), git.Get("files").Items()) {
		if matches := l.glob(from, entry.Get("path").Text()); entry.Get("exclude").Data == true {
			excluded = append(excluded, matches...)
		} else {
			included = append(included, matches...)
		}
	}

	for _, match := range included {
		p := parameters{}
		dir := match
		local := l.inRepository(from, match)
		if slices.Contains(excluded, match) || isDir(local) != (git.Get("directories").Data != nil) {
			continue
		}
		if f := l.open(local); f != nil && len(f.docs) > 0 {
			f.consumed = true
			p.addFields("", f.docs[0].Fields())
			dir = path.Dir(match)
		}

		p["path"], p["path.path"] = dir, dir
		p["path.basename"], p["path.basenameNormalized"] = path.Base(dir), path.Base(dir)
		for i, segment := range strings.Split(dir, "/") {
			p["path["+strconv.Itoa(i)+"]"] = segment
		}
		all = append(all, p)
	}
	return all
}

// glob returns the paths from a repository's root that match a pattern, in which a
// placeholder is a wildcard.
func (l *loader) glob(from *file, pattern string) (all []string) {
	literals, _ := placeholder.Split(pattern)
	pattern = path.Clean(strings.Join(literals, "*"))
	if !filepath.IsLocal(pattern) {
		return nil
	}

	// Only a literal directory tells the root, so other patterns stay within the input.
	roots := l.dirs
	if first, _, _ := strings.Cut(pattern, "/"); !strings.ContainsAny(first, "*?[") {
		roots, _ = l.repositoryRoots(from, pattern)
	}
	for _, root := range roots {
		matches, _ := filepath.Glob(filepath.Join(root, pattern)) // A bad pattern matches nothing.
		for _, match := range matches {
			if rel, err := filepath.Rel(root, match); err == nil && !isIgnored(filepath.Base(match)) {
				all = append(all, filepath.ToSlash(rel))
			}
		}
	}

	slices.Sort(all)
	return slices.Compact(all)
}

// unlisted stands for the clusters that have no values file of their own, where that is optional.
const unlisted = "unlisted"

// bindPaths returns an Application for each value of the placeholders in its paths
// for which a file exists.
func (l *loader) bindPaths(application *object, depth int) (all []*object) {
	const maxPlaceholders = 4
	for _, source := range applicationSources(application) {
		patterns := []string{source.Get("path").Text()}
		for _, ref := range source.Get("helm.valueFiles").Items() {
			pattern, fromRoot := valueFilePath(ref.Text())
			if !fromRoot {
				pattern = path.Join(patterns[0], pattern)
			}
			patterns = append(patterns, pattern)
		}

		for i, pattern := range patterns {
			if !placeholder.In(pattern) || placeholder.IsStatement(pattern) || depth == maxPlaceholders {
				continue
			}

			values := l.valuesOfFirst(application.file, pattern)
			if values != nil && i > 0 && source.Get("helm.ignoreMissingValueFiles").Data == true {
				values = append(values, unlisted)
			}

			for _, value := range values {
				bound := *application
				bound.route = slices.Concat(application.route, []string{value})
				bound.Data = fill(application.Data, func(expression string) (string, bool) {
					return value, withoutSpaces(expression) == withoutSpaces(placeholder.First(pattern))
				})
				all = append(all, l.bindPaths(&bound, depth+1)...)
			}
			if all != nil {
				return all
			}
		}
	}
	return []*object{application}
}

func withoutSpaces(text string) string { return strings.ReplaceAll(text, " ", "") }

// valuesOfFirst returns what the first placeholder of a path is in the files that match.
func (l *loader) valuesOfFirst(from *file, pattern string) (values []string) {
	literals, _ := placeholder.Split(path.Clean(pattern))
	for i, literal := range literals {
		literals[i] = regexp.QuoteMeta(literal)
	}
	shape, err := regexp.Compile("^" + strings.Join(literals, "([^/]+)") + "$")
	if err != nil {
		return nil
	}

	for _, match := range l.glob(from, pattern) {
		if parts := shape.FindStringSubmatch(match); len(parts) > 1 && !slices.Contains(values, parts[1]) {
			values = append(values, parts[1])
		}
	}
	return values
}

package gitops

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/version"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

// This file looks for scripts and programs that add to a values file. It never runs
// one, and takes only the chart's version from one.

const scriptAdvice = "it installs Cilium, and the check does not evaluate scripts, Terraform or other programs"

// gap separates the words of a command.
const gap = `(?:[ \t]|\\\n)+`

var (
	installsCilium = lazy.Regexp(`\bcilium(-cli)?"?(` + gap + `--\S+(` + gap + `[^\s-]\S*)?)*(` + gap + `|\s+- )(install|upgrade|config set)\b|` +
		`\bhelm` + gap + `(.|\\\n)*\b(install|upgrade|template)\b(.|\\\n)*cilium|[\s"']cilium/cilium[\s"']|` +
		`(?i:chart(_?name)?)"?\s*[=:]\s*["'](\S*/)?cilium["']|resource\s+"cilium"|["']https://helm\.cilium\.io/?["'],?\n.*chart *=`)
	enablesMesh = lazy.Regexp(`\bcilium\b.*\bclustermesh\s+(enable|connect)\b|resource\s+"cilium_clustermesh`)

	setFlag    = lazy.Regexp(`--(?:helm-)?set(?:-\w+)?[\s=]+(?:-\s+)?["']?([^\s"']+)`)
	valuesFlag = lazy.Regexp(`(?:\s-f|--values|--helm-values)[\s=]+["']?([^\s"']+)`)
	// assignment matches Terraform's set blocks, and the keys of a heredoc or a literal.
	assignment = lazy.Regexp(`\bname"?\s*[=:]\s*"([\w.\[\]]+)"|"(\w+\.[\w.]+|[a-z]+[A-Z]\w+)"?\s*[=:]|` +
		`(?:^|[^\w./-])(` + settings.Typical + `|encryption|ipam|cni|loadBalancer|extraConfig)["']? *(?:= *\{|= +\S|: *[{'"\w$]|:\n +\w)`)
	otherSetting = lazy.Regexp(`\bcilium\b.*\bconfig set\b|--(encryption|datapath-mode|ipam|cluster-id|reuse-values)\b`)

	// mayInstall also matches a script whose program or chart is a variable.
	mayInstall = lazy.Regexp(`(?i)helm|--set\b`)
	// moreArguments matches a variable that is not the value of a flag, and is named like a list of flags.
	moreArguments = lazy.Regexp(`(?i)\s[^\s-]\S*` + gap + `"?(\$[{(]?(@|\w*(arg|opt|flag|extra|set|values)\w*|\w+\[@\]))`)
)

// checkScripts reports what the cluster's scripts add to values files that were found
// in a directory. It returns the place of a command that enables ClusterMesh, or "".
func (r *release) checkScripts(loose bool) (meshCommand string) {
	seen := map[*file]bool{}
	for _, o := range r.objects {
		f := o.file
		// Taskfiles, playbooks and Jobs have commands too.
		if seen[f] || f.consumed || slices.Contains(r.files, f) {
			continue
		}
		seen[f] = true

		found := f.commands()
		text := found.text
		if text == "" {
			continue
		}

		place := func(offset int) string { return fmt.Sprintf("%s:%d", f.path, 1+strings.Count(text[:offset], "\n")) }
		if at := found.enablesMesh; at != nil {
			meshCommand = place(at[0])
		}

		at := found.installs
		switch {
		case at == nil && f.script && !f.named && loose && r.values != nil && mayInstall().MatchString(text):
			r.checkOverrides(text, place)
		case f.script && f.named && at == nil:
			r.fail(node{source: f.path}, "the check does not evaluate scripts, Terraform or other programs")
		case at == nil || f.declares || isRendered(o):
		case (f.script && f.named) || (loose && r.values == nil):
			r.fail(node{source: place(at[0])}, scriptAdvice)
		case loose:
			r.checkOverrides(text, place)
		default:
			r.note("%s also installs Cilium, and was not evaluated", f.path)
		}
	}
	return meshCommand
}

// commands says where a file runs Cilium's CLI or Helm.
type commands struct {
	// text has no comments. It is empty if the file does not mention Cilium.
	text                  string
	installs, enablesMesh []int
}

// commands searches the file once, although each document and installation asks.
func (f *file) commands() *commands {
	if f.found != nil {
		return f.found
	}

	f.found = new(commands)
	if strings.Contains(f.text, "cilium") {
		text := withoutComments(f.text)
		*f.found = commands{text, installsCilium().FindStringIndex(text), enablesMesh().FindStringIndex(text)}
	}
	return f.found
}

var commentLine = lazy.Regexp(`(?m)^[ \t]*(#|//).*$`)

func withoutComments(text string) string { return commentLine().ReplaceAllString(text, "") }

// checkOverrides turns each value that a script sets into a placeholder, for which
// the user can pass --set. Other ways to add values are problems.
func (r *release) checkOverrides(text string, place func(offset int) string) {
	override := func(offset int, key string) {
		key = strings.TrimPrefix(key, cmp.Or(r.prefix, "cilium."))
		switch at := (node{source: place(offset)}); {
		case strings.ContainsAny(key, "${"):
			r.fail(at, scriptAdvice)
		case settings.Carried(key):
			if !strings.HasPrefix(key, "image.") { // That is as likely to be another chart's.
				r.set(key+"="+placeholder.Hide("<"+key+">"), at)
			}
		case settings.Matters(key) && !slices.ContainsFunc(r.Set, func(arg string) bool { return strings.Contains(","+arg, ","+key+"=") }):
			r.fail(at, "it sets %s, and the check does not evaluate scripts, Terraform or other programs: "+
				"name the values files with -f, and repeat the setting with --set", key)
		}
	}

	for _, match := range setFlag().FindAllStringSubmatchIndex(text, -1) {
		for i, pair := range strings.Split(text[match[2]:match[3]], ",") {
			if key, _, hasValue := strings.Cut(pair, "="); hasValue || i == 0 {
				override(match[0], key)
			}
		}
	}
	for _, match := range assignment().FindAllStringSubmatchIndex(text, -1) {
		for group := 2; group <= 6; group += 2 {
			if match[group] >= 0 {
				override(match[group], text[match[group]:match[group+1]])
			}
		}
	}
	if at := otherSetting().FindStringIndex(text); at != nil {
		r.fail(node{source: place(at[0])}, scriptAdvice)
	}

	r.checkValuesFlags(text, place)
	r.checkTerraform(text, place)
}

var command = lazy.Regexp(`(?:.*\\\n)*.*`)

func among(files []*file, name string) bool {
	return slices.ContainsFunc(files, func(f *file) bool { return stem(f.path) == stem(name) })
}

// checkValuesFlags reports a command that reads a values file which the release lacks.
func (r *release) checkValuesFlags(text string, place func(offset int) string) {
	for _, at := range command().FindAllStringIndex(text, -1) {
		line := text[at[0]:at[1]]
		if !installsCilium().MatchString(line) {
			continue
		}

		line, _, _ = strings.Cut(line, "kubectl apply")
		r.takeVersion(line)
		if moreArguments().MatchString(line) {
			r.fail(node{source: place(at[0])}, "a variable may add values, and the check does not evaluate scripts")
		}

		var names []string
		for _, match := range valuesFlag().FindAllStringSubmatch(line, -1) {
			names = append(names, filepath.Base(match[1]))
		}
		r.checkValuesFiles(names, place(at[0]))
	}
}

var literalVersion = lazy.Regexp(`(?m)(?:--version[ =]|^ *version *= *)["']?v?(1\.\d+\.\d+)`)

// takeVersion keeps the oldest one that a script installs.
func (r *release) takeVersion(text string) {
	match := literalVersion().FindStringSubmatch(text)
	if match == nil {
		return
	}

	found, err := version.ParseGeneric(match[1])
	known, _ := version.ParseGeneric(r.version)
	if err == nil && (known == nil || found.LessThan(known)) {
		r.version = match[1]
	}
}

// checkValuesFiles takes the base names of the files that one installation reads.
func (r *release) checkValuesFiles(names []string, source string) {
	// A single variable stands for the file that was found, and an installation with only
	// other files of the input is another cluster's.
	ours := slices.ContainsFunc(names, func(name string) bool { return among(r.files, name) })
	for _, name := range names {
		variable := strings.ContainsAny(name, "${") || name == "-"
		if !among(r.files, name) && (ours || (variable && len(names) > 1) || (!variable && !among(r.inputs, name))) {
			r.fail(node{source: source}, "it also reads the values file %s: name all of them with -f, in Helm's order", name)
		}
	}
}

var (
	terraformRelease = lazy.Regexp(`(?ms)^(?:resource|data) +"(?:helm_\w+|cilium)".*?^\}`)
	// terraformValues matches the attribute up to the next one.
	terraformValues = lazy.Regexp(`(?ms)^ {0,2}values *=(.*?)^(?: {0,2}\w+ *[={]|\})`)
	// terraformFile also matches a template's variables, with one level of parentheses.
	terraformFile = lazy.Regexp(`\b(?:template)?file\(\s*"([^"]+)"(?:[^()]|\([^()]*\))*\)`)
	computedSet   = lazy.Regexp(`dynamic +"set|\bset\w* *= *(\[\s*for|\w)`)
)

// checkTerraform accepts a release whose values are only files that the release has.
func (r *release) checkTerraform(text string, place func(offset int) string) {
	for _, at := range terraformRelease().FindAllStringIndex(text, -1) {
		block := text[at[0]:at[1]]
		if !strings.Contains(block, "cilium") {
			continue
		}

		r.takeVersion(block)
		values := ""
		if match := terraformValues().FindStringSubmatch(block); match != nil {
			values = match[1]
		}
		var names []string
		for _, match := range terraformFile().FindAllStringSubmatch(values, -1) {
			names = append(names, filepath.Base(match[1]))
		}

		rest := strings.Trim(terraformFile().ReplaceAllString(values, ""), "[],\"${} \n")
		if names == nil || rest != "" || computedSet().MatchString(block) {
			r.fail(node{source: place(at[0])}, scriptAdvice)
		}
		r.checkValuesFiles(names, place(at[0]))
	}
}

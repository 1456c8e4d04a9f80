package placeholder

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
)

var (
	// Only a comment may span lines: an unbalanced brace must not hide any YAML.
	templateComment = lazy.Regexp(`(?s)\{\{-? */\*.*?\*/ *-?\}\}|\{#-?\s.*?#\}`)

	syntax = lazy.Regexp(strings.Join([]string{
		`\$\{(?:[^{}\n]|\{[^{}\n]*\})*\}`, `\$\([A-Za-z_]\w*\)`, `\$[A-Z_][A-Z0-9_]+\b`, // shells, Flux, Terraform
		`\{\{.*?\}\}`, `\{%.*?%\}`, // Go, Jinja
		`#\{.*?\}#`, `#%.*?%#`, `#@ .*`, // makejinja and ytt, which YAML would take for comments
		`<%.*?%>`, `%\{.*?\}`, // ERB, Terraform
		`<[A-Za-z][\w-]*>`, `\b__[A-Z]\w*__\b`, // to be filled in by hand
	}, "|"))

	// SOPS leaves the keys readable.
	encrypted = lazy.Regexp(`ENC\[AES256_GCM,[^\]\n]*\]`)
)

// Encrypted is the expression that stands for a value that SOPS has encrypted.
const Encrypted = "<encrypted>"

// Mask returns a template as YAML with the same lines. It changes nothing in its own output.
//
// A placeholder for a name, host, port, ASN or address pool cannot change a verdict. One for the
// routing mode or a policy's CIDR can, and so can a setting inside a condition. A default, as in
// ${NAME:=value}, applies with a note, unless a source of variables is missing.
func Mask(text string) string {
	text = templateComment().ReplaceAllStringFunc(text, func(comment string) string {
		return strings.Repeat("\n", strings.Count(comment, "\n"))
	})
	text = encrypted().ReplaceAllLiteralString(text, Encrypted)
	text = syntax().ReplaceAllStringFunc(text, Hide)
	if !In(text) {
		return text
	}

	m := masker{lines: strings.Split(text, "\n")}
	for i := range m.lines {
		m.rewrite(i)
	}
	return strings.Join(m.lines, "\n")
}

type kind int

const (
	expression kind = iota
	// silent statements print nothing.
	silent
	opening
	alternative
	closing
)

const statementStart = `^(?:\{\{|\{%|#%|#@|<%|%\{)[-~+ ]*`

var statements = []struct {
	kind
	pattern func() *regexp.Regexp
}{
	{closing, lazy.Regexp(statementStart + `end(if|for|with|macro|block)?\W*$`)},
	{alternative, lazy.Regexp(statementStart + `(else|elif|elsif)\b`)},
	{opening, lazy.Regexp(statementStart + `(if|unless|range|for|with|define|block|macro)[ (/]`)},
	{silent, lazy.Regexp(statementStart + `(\$\w+ *:?=|set |import |from |raw\b|endraw\b|load\()`)},
}

func kindOf(text string) kind {
	for _, s := range statements {
		if s.pattern().MatchString(text) {
			return s.kind
		}
	}
	return expression
}

type masker struct {
	lines []string
	// blocks has the open statements. It has "" for one around whole objects, which
	// are taken to exist.
	blocks []string
}

var (
	keyLine     = lazy.Regexp(`^( *(?:- +)*)("[^"]*|'[^']*|[^\s#'"{\[-][^#]*?)(["']? *:(?:\s.*)?)$`)
	itemLine    = lazy.Regexp(`^( *- +)\S`)
	objectStart = lazy.Regexp(`^(---|apiVersion:|kind:)`)
	indentation = lazy.Regexp(`\| *(n?)indent +(\d+)`)
)

func (m *masker) rewrite(i int) {
	line := m.lines[i]
	if strings.Contains(line, guard) {
		return // It is in a string of a masked document.
	}

	literals, expressions := Split(line)
	inserted := slices.IndexFunc(expressions, func(e string) bool { return kindOf(e) == expression })
	condition := ""
	for _, statement := range m.blocks {
		if statement != "" {
			condition = statement
		}
	}

	switch alone := expressions != nil && strings.TrimSpace(strings.Join(literals, "")) == ""; {
	case alone && inserted < 0:
		m.lines[i] = ""
	case alone:
		m.lines[i] = m.insertion(i, expressions[inserted])
	case condition == "":
	case keyLine().MatchString(line):
		// The line's number keeps the keys of two branches apart.
		parts := keyLine().FindStringSubmatch(line)
		m.lines[i] = parts[1] + parts[2] + guard + Hide(condition) + strconv.Itoa(i) + parts[3]
	case itemLine().MatchString(line):
		m.lines[i] = itemLine().FindStringSubmatch(line)[1] + guard + Hide(condition)
	}

	for _, e := range expressions {
		m.track(i, e)
	}
}

func (m *masker) track(i int, statement string) {
	const maxLength = 100 // YAML limits the length of a key.
	switch kindOf(statement) {
	case opening:
		if objectStart().MatchString(m.neighbor(i, +1)) {
			statement = ""
		}
		m.blocks = append(m.blocks, strings.ToValidUTF8(statement[:min(len(statement), maxLength)], ""))
	case closing:
		m.blocks = m.blocks[:max(0, len(m.blocks)-1)]
	}
}

// neighbor returns the nearest line with YAML before or after a line.
func (m *masker) neighbor(i, step int) string {
	for i += step; i >= 0 && i < len(m.lines); i += step {
		rest := strings.TrimSpace(word().ReplaceAllString(m.lines[i], ""))
		if rest != "" && rest[0] != '#' {
			return m.lines[i]
		}
	}
	return ""
}

// insertion returns a key or a list item for a line that has only an expression,
// which may print any number of them.
func (m *masker) insertion(i int, expression string) string {
	column := len(m.lines[i]) - len(strings.TrimLeft(m.lines[i], " "))
	if match := indentation().FindStringSubmatch(expression); match != nil {
		const maxColumn = 100
		width, _ := strconv.Atoi(match[2])
		if match[1] == "n" {
			column = 0
		}
		column += min(width, maxColumn)
	}

	indent := strings.Repeat(" ", column)
	hidden := Hide(expression)
	if strings.HasPrefix(m.neighbor(i, -1), indent+"- ") || strings.HasPrefix(m.neighbor(i, +1), indent+"- ") {
		return indent + "- " + hidden
	}
	return indent + hidden + ": " + hidden
}

// Key returns a key of masked YAML as it is after [Settle].
func Key(key string) string {
	name, _, _ := strings.Cut(key, guard)
	return name
}

// Settle finishes the parsed form of masked YAML. A value that depends on a
// statement becomes that statement, and a mapping that is only an insertion becomes
// its expression.
func Settle(value any) any { return settle(value, "") }

func settle(value any, condition string) any {
	switch v := value.(type) {
	case map[string]any:
		return settleMapping(v, condition)
	case []any:
		if condition != "" {
			return condition
		}
		items := make([]any, len(v))
		for i, item := range v {
			items[i] = settle(item, "")
		}
		return items
	}

	if condition != "" {
		return condition
	}
	if text, ok := value.(string); ok {
		return strings.TrimPrefix(text, guard)
	}
	return value
}

func settleMapping(fields map[string]any, condition string) any {
	settled := map[string]any{}
	// A key sorts before its guarded forms, which therefore win.
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		name, statement, guarded := strings.Cut(key, guard)
		if len(fields) == 1 && In(key) && fields[key] == key {
			return key
		}

		inner := condition
		if guarded {
			inner = word().FindString(statement)
		}
		settled[name] = union(settled[name], settle(fields[key], inner))
	}
	return settled
}

// union joins two branches' values for one key.
func union(earlier, later any) any {
	a, earlierIsMap := earlier.(map[string]any)
	b, laterIsMap := later.(map[string]any)
	if text, _ := earlier.(string); laterIsMap && In(text) {
		return earlier
	}
	if !earlierIsMap || !laterIsMap {
		return later
	}

	for key, value := range b {
		a[key] = union(a[key], value)
	}
	return a
}

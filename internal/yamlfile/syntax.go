package yamlfile

import (
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"go.yaml.in/yaml/v3"
)

// This file names the mistakes in a document's text.

const (
	// invisible has the characters that web pages and word processors put in place of spaces.
	invisible = "\u00a0\u200b\u2002\u2003\u2007\u2009\u202f\u2060\u3000"
	// curlyQuotes do not quote anything in YAML.
	curlyQuotes = "“”‘’„"
)

// parserError matches the errors of YAML's parser that do not quote the input.
var parserError = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^yaml: (?:line (\d+): (.*)|(did not find.*|found [a-z ]+|[a-z ]+))$`)
})

// explainSyntax prefers the likely cause to the parser's own words.
func (d Document) explainSyntax(err error) error {
	lines := strings.Split(d.Text, "\n")
	near := 1
	why := "check its keys, tags and aliases"
	if m := parserError().FindStringSubmatch(err.Error()); m != nil {
		reported, _ := strconv.Atoi(m[1])
		near = min(max(reported, 1), len(lines))
		why = m[2] + m[3] + "; check the indentation, the quotes and the spaces after colons"
	}

	if strings.Contains(err.Error(), "exceeded max depth") {
		return errorAt(d.Line, "the document is nested deeper than the limit of %d levels: check its brackets and indentation", maxDepth)
	}

	// The parser notices a mistake late. For some it reports the line before.
	for i := min(near, len(lines)-1); i >= 0; i-- {
		if cause := causeIn(lines[i]); cause != "" {
			return errorAt(d.Line+i, "%s", cause)
		}
	}
	for i := near; i < len(lines); i++ {
		if cause := causeIn(lines[i]); cause != "" {
			return errorAt(d.Line+i, "%s", cause)
		}
	}
	return errorAt(d.Line+near-1, "it is not valid YAML near this line: %s", why)
}

// causeIn describes what is likely to make a line invalid, or returns "".
func causeIn(line string) string {
	content := strings.TrimLeft(line, " \t")
	indentation := line[:len(line)-len(content)]

	switch {
	case strings.Contains(line, "\x00"):
		return "it has NUL bytes, like a binary file or UTF-16 without a byte order mark: save it as UTF-8"
	case strings.HasPrefix(content, "#"):
		return ""
	case strings.HasPrefix(line, "<<<<<<<"):
		return "it has a merge conflict: resolve that"
	case strings.Contains(indentation, "\t"):
		return "it is indented with a tab: use spaces"
	case strings.Contains(line, "{{"):
		return `it looks like a template: use the output of "helm template"`
	case strings.HasPrefix(content, "```"):
		return "it has a Markdown fence: remove that line"
	}
	return describeOddCharacter(line)
}

func describeOddCharacter(text string) string {
	for _, r := range text {
		switch {
		case r == '\u00a0':
			return "it has a no-break space (U+00A0): replace that with a space"
		case strings.ContainsRune(invisible, r):
			return fmt.Sprintf("it has the invisible character %U: remove that, or replace it with a space", r)
		case strings.ContainsRune(curlyQuotes, r):
			return fmt.Sprintf(`it has the curly quote %c: use straight quotes, as in "text"`, r)
		}
	}
	return ""
}

// findMisreading rejects valid YAML that does not mean what it looks like.
func (s *source) findMisreading(hasRepeatedKey bool) error {
	if hasRepeatedKey {
		for key := range repeatedKeys(s.root()) {
			if key.Value == "kind" {
				return errorAt(s.lineOf(key), `it has two objects: put a line with "---" between them`)
			}
		}
	}

	if !strings.ContainsAny(s.Text, invisible+curlyQuotes) {
		return nil
	}
	for node := range nodesOf(s.root()) {
		if node.Kind == yaml.ScalarNode && node.Style == 0 && oddlyTyped().MatchString(node.Value) {
			return errorAt(s.lineOf(node), "%s", describeOddCharacter(oddlyTyped().FindString(node.Value)))
		}
	}
	return nil
}

// oddlyTyped matches those characters where they stand for syntax. Within prose they are text.
var oddlyTyped = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`(^-?|:)[` + invisible + `]|[` + invisible + `]$|^[` + curlyQuotes + `]\S*[` + curlyQuotes + `]$`)
})

// repeatedKeys returns the keys of one mapping that an earlier one equals.
func repeatedKeys(mapping *yaml.Node) iter.Seq[*yaml.Node] {
	return func(yield func(*yaml.Node) bool) {
		if mapping.Kind != yaml.MappingNode {
			return
		}

		seen := map[string]bool{}
		for i := 0; i < len(mapping.Content); i += 2 {
			key := mapping.Content[i]
			if seen[key.Value] && key.Value != "<<" && !yield(key) {
				return
			}
			seen[key.Value] = true
		}
	}
}

// findDoubt returns a [Value.Doubt]. A key that overrides a merged one is none.
func (s *source) findDoubt(hasRepeatedKey bool) error {
	if !hasRepeatedKey && !strings.Contains(s.Text, "\ufffd") {
		return nil
	}

	for node := range nodesOf(s.root()) {
		for key := range repeatedKeys(node) {
			return errorAt(s.lineOf(key), "the key %.80q is repeated: remove one, or check the indentation", key.Value)
		}
		if strings.Contains(node.Value, "\ufffd") {
			return errorAt(s.lineOf(node), "it has a character that is not UTF-8: save the file as UTF-8")
		}
	}

	if hasRepeatedKey && s.root().Kind == 0 { // It is too long to find the line.
		return errorAt(s.Line, "a key is repeated: remove one")
	}
	return nil
}

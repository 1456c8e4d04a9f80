package ingress

import (
	"errors"
	"fmt"
	"strings"
)

// directive is one statement of nginx's configuration language.
type directive struct {
	name string
	args []string
	// block is set if braces follow the arguments, and body is the text in them.
	block bool
	body  string
}

const whitespace = " \t\r\n"

// parseDirectives splits a snippet as nginx does. It does not parse the inside of
// blocks. Its errors never quote the text, which may contain a token.
func parseDirectives(snippet string) (all []directive, err error) {
	var words []string
	rest := snippet
	failed := func(problem string) error {
		return fmt.Errorf("line %d %s", 1+strings.Count(snippet[:len(snippet)-len(rest)], "\n"), problem)
	}
	for {
		rest = strings.TrimLeft(rest, whitespace)
		if rest == "" {
			break
		}
		switch c := rest[0]; {
		case c == '#':
			_, rest, _ = strings.Cut(rest, "\n")
		case c == '}', len(words) == 0 && (c == ';' || c == '{'):
			return nil, failed(fmt.Sprintf("has an unexpected %q", string(c)))
		case c == ';':
			all = append(all, directive{name: words[0], args: words[1:]})
			words = nil
			rest = rest[1:]
		case c == '{':
			body, after, ok := cutBlock(rest)
			if !ok {
				return nil, failed("has a block without an end")
			}
			all = append(all, directive{words[0], words[1:], true, body})
			words = nil
			rest = after
		default:
			word, after, err := cutWord(rest)
			if err != nil {
				return nil, failed(err.Error())
			}
			words = append(words, word)
			rest = after
		}
	}
	if len(words) > 0 {
		return nil, errors.New(`the last directive does not end with ";"`)
	}
	return all, nil
}

// cutBlock only counts braces. An unpaired one in a string misleads it, but the
// body or the rest then fails to parse.
func cutBlock(text string) (body, rest string, ok bool) {
	depth := 0
	for i := range len(text) {
		switch text[i] {
		case '{':
			depth++
		case '}':
			depth--
			if depth == 0 {
				return text[1:i], text[i+1:], true
			}
		}
	}
	return "", "", false
}

var escapes = map[byte]byte{'"': '"', '\'': '\'', '\\': '\\', 't': '\t', 'r': '\r', 'n': '\n'}

// cutWord returns the first word of a text, without its quotes and escapes.
func cutWord(text string) (word, rest string, err error) {
	var quote byte
	if text[0] == '"' || text[0] == '\'' {
		quote = text[0]
		text = text[1:]
	}
	var out []byte
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\' && i+1 < len(text):
			i++
			if plain, ok := escapes[text[i]]; ok {
				out = append(out, plain)
			} else {
				out = append(out, c, text[i])
			}
		case quote != 0 && c == quote:
			rest = text[i+1:]
			if rest != "" && !strings.Contains(whitespace+";{)", rest[:1]) {
				return "", "", errors.New("has text right after a closing quote")
			}
			return string(out), rest, nil
		case quote == 0 && (c == ';' || strings.IndexByte(whitespace, c) >= 0 || (c == '{' && text[i-1] != '$')):
			return string(out), text[i:], nil
		default:
			out = append(out, c)
		}
	}
	if quote != 0 {
		return "", "", errors.New("has a quote without an end")
	}
	return string(out), "", nil
}

package gateway

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

var methods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"}

func httpMatch(spec gatewayv1.HTTPRouteMatch) (m routing.Match, err error) {
	path := valueOr(spec.Path, gatewayv1.HTTPPathMatch{})
	m.Path, m.Method = valueOr(path.Value, "/"), string(valueOr(spec.Method, ""))
	switch kind := valueOr(path.Type, gatewayv1.PathMatchPathPrefix); kind {
	case gatewayv1.PathMatchExact:
		m.PathType, err = routing.Exact, checkMatchPath(m.Path)
	case gatewayv1.PathMatchPathPrefix:
		m.PathType, err = routing.Prefix, checkMatchPath(m.Path)
	case gatewayv1.PathMatchRegularExpression:
		m.PathType, err = routing.Regex, checkRegex(m.Path)
		if m.Path == "" {
			err = errors.New("the path's regular expression is empty")
		}
	default:
		err = fmt.Errorf("path type %.32q is not Exact, PathPrefix or RegularExpression", kind)
	}
	if err != nil {
		return m, err
	}
	if spec.Method != nil && !slices.Contains(methods, m.Method) {
		return m, fmt.Errorf("method %.32q is not one of %s", m.Method, strings.Join(methods, ", "))
	}
	for _, h := range spec.Headers {
		if err := addFieldMatch(&m.Headers, strings.ToLower(string(h.Name)), h.Value, h.Type); err != nil {
			return m, fmt.Errorf("header match: %w", err)
		}
	}
	for _, q := range spec.QueryParams {
		if err := addFieldMatch(&m.Query, string(q.Name), q.Value, q.Type); err != nil {
			return m, fmt.Errorf("query parameter match: %w", err)
		}
	}
	return m, nil
}

// checkMatchPath rejects, as the CRD does, what no normalized path could match.
func checkMatchPath(path string) error {
	for _, part := range []string{"//", "/./", "/../", "%2f", "%2F"} {
		if strings.Contains(strings.TrimSuffix(path, "/")+"/", part) {
			return fmt.Errorf("path %.128q contains %s", path, part)
		}
	}
	return checkPath(path)
}

func isRegex[T ~string](kind *T) (bool, error) {
	switch k := valueOr(kind, "Exact"); k {
	case "Exact", "RegularExpression":
		return k != "Exact", nil
	default:
		return false, fmt.Errorf("type %.32q is not Exact or RegularExpression", k)
	}
}

// addFieldMatch ignores all but the first match of a name, as Gateway API says.
func addFieldMatch[T ~string](list *[]routing.FieldMatch, name, value string, kind *T) error {
	regex, err := isRegex(kind)
	switch {
	case slices.ContainsFunc(*list, func(f routing.FieldMatch) bool { return f.Name == name }):
		return nil
	case err != nil:
		return err
	case !httpguts.ValidHeaderFieldName(name):
		return fmt.Errorf("%.64q is not a valid name", name)
	case regex:
		err = checkRegex(value)
	case !httpguts.ValidHeaderFieldValue(value):
		err = fmt.Errorf("the value of %.64s contains a control character", name)
	}
	*list = append(*list, routing.FieldMatch{Name: name, Value: value, Regex: regex})
	return err
}

var grpcName = regexp.MustCompile(`^[A-Za-z0-9_.]*$`)

func grpcMatch(spec gatewayv1.GRPCRouteMatch) (m routing.Match, err error) {
	method := valueOr(spec.Method, gatewayv1.GRPCMethodMatch{})
	m.GRPC = &routing.GRPCMatch{Service: valueOr(method.Service, ""), Method: valueOr(method.Method, "")}
	if m.GRPC.Regex, err = isRegex(method.Type); err != nil {
		return m, fmt.Errorf("method match: %w", err)
	}
	for _, name := range []string{m.GRPC.Service, m.GRPC.Method} {
		if m.GRPC.Regex {
			err = checkRegex(name)
		} else if !grpcName.MatchString(name) {
			err = fmt.Errorf("%.64q is not the name of a gRPC service or method", name)
		}
		if err != nil {
			return m, err
		}
	}
	if !m.GRPC.Regex {
		m.GRPC.Service = strings.TrimPrefix(m.GRPC.Service, ".") // Protobuf's fully qualified form
	}
	for _, h := range spec.Headers {
		if err := addFieldMatch(&m.Headers, strings.ToLower(string(h.Name)), h.Value, h.Type); err != nil {
			return m, fmt.Errorf("header match: %w", err)
		}
	}
	return m, nil
}

package gateway

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// fieldMaxBodySize is the one setting for which no policy wins: the lowest applies.
const fieldMaxBodySize = "maxBodySize"

// Defaults of a policy's settings.
const (
	defaultGracePeriod = 10 * time.Second
	defaultHSTSMaxAge  = "8760h"
	defaultCompressMin = 1 << 10
)

// settings returns the valid settings, and an error for each of the others. fatal is that of
// the first one that protects. raw is the whole spec.
func (b *policyBuilder) settings(spec *routepolicy.Settings, raw []byte) (all []setting, invalid []error, fatal error) {
	var fields map[string]json.RawMessage
	_ = json.Unmarshal(raw, &fields) // It has been parsed, or is empty.

	add := func(field string, present bool, build func(f *routing.Filter) error) {
		if !present {
			return
		}
		s := setting{field: field, protects: routepolicy.Protects(field, fields[field])}
		switch err := inField(field, build(&s.filter)); {
		case err == nil:
			all = append(all, s)
		case s.protects:
			fatal = cmp.Or(fatal, err)
		default:
			invalid = append(invalid, err)
		}
	}
	add(fieldMaxBodySize, spec.MaxBodySize != nil, func(f *routing.Filter) (err error) {
		f.Transfer = &routing.Transfer{}
		f.Transfer.MaxBody, err = parseSize(*spec.MaxBodySize, 1)
		return err
	})
	add("minTransferRate", spec.MinTransferRate != nil, func(f *routing.Filter) error {
		rate, badRate := parseSize(spec.MinTransferRate.BytesPerSecond, 1)
		grace, badGrace := positiveDuration("gracePeriod", spec.MinTransferRate.GracePeriod, defaultGracePeriod)
		f.Transfer = &routing.Transfer{MinRate: rate, Grace: grace}
		return cmp.Or(inField("bytesPerSecond", badRate), badGrace)
	})
	add("errorPages", spec.ErrorPages != nil, func(f *routing.Filter) (err error) {
		f.ErrorPages, err = b.errorPages(spec.ErrorPages)
		return err
	})
	add("hsts", spec.HSTS != nil, func(f *routing.Filter) (err error) {
		f.HSTS, err = hsts(spec.HSTS)
		return err
	})
	add("requestID", spec.RequestID != nil, func(f *routing.Filter) (err error) {
		f.RequestID = &routing.RequestID{Replace: spec.RequestID.Replace, Respond: spec.RequestID.Respond}
		f.RequestID.Header, err = editableHeader("header", cmp.Or(spec.RequestID.Header, "X-Request-ID"))
		return err
	})
	add("compression", spec.Compression != nil, func(f *routing.Filter) (err error) {
		f.Compression, err = compression(spec.Compression)
		return err
	})
	return all, invalid, fatal
}

var (
	// sizeFormat is a subset of Kubernetes' quantities, within which no size overflows.
	sizeFormat = regexp.MustCompile(`^([0-9]{1,9})(k|M|G|Ki|Mi|Gi)?$`)
	sizeUnits  = map[string]int64{"": 1, "k": 1e3, "M": 1e6, "G": 1e9, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}
)

func parseSize(size routepolicy.Size, least int64) (int64, error) {
	n := int64(size.IntVal)
	if parts := sizeFormat.FindStringSubmatch(size.StrVal); parts != nil {
		n, _ = strconv.ParseInt(parts[1], 10, 64) // It has only digits.
		n *= sizeUnits[parts[2]]
	} else if size.StrVal != "" {
		return 0, fmt.Errorf("%.32q is not a size such as 512, 64Ki or 10Mi", size.StrVal)
	}
	if n < least {
		return 0, fmt.Errorf("%d is less than %d", n, least)
	}
	return n, nil
}

func (b *policyBuilder) errorPages(specs []routepolicy.ErrorPage) (*routing.ErrorPages, error) {
	out := &routing.ErrorPages{}
	for i, spec := range specs {
		body, contentType, err := b.page(spec.Page)
		if len(spec.Statuses) == 0 || slices.Min(spec.Statuses) < 400 || slices.Max(spec.Statuses) > 599 {
			err = errors.New("statuses must list statuses from 400 to 599")
		}
		if err != nil {
			return nil, inField(fmt.Sprintf("page %d", i), err)
		}
		out.Pages = append(out.Pages, routing.ErrorPage{
			Statuses: spec.Statuses, ContentType: contentType, Body: body, Backends: spec.IncludeBackends,
		})
	}
	return out, nil
}

func hsts(spec *routepolicy.HSTS) (*routing.HSTS, error) {
	maxAge, err := parseGatewayDuration("maxAge", new(gatewayv1.Duration(cmp.Or(spec.MaxAge, defaultHSTSMaxAge))))
	if err != nil {
		return nil, err
	}
	value := fmt.Sprintf("max-age=%d", *maxAge/time.Second)
	if spec.IncludeSubDomains {
		value += "; includeSubDomains"
	}
	if spec.Preload {
		value += "; preload"
	}
	return &routing.HSTS{Value: value}, nil
}

var mediaRange = regexp.MustCompile(`^[a-z0-9][a-z0-9!#$&^_.+-]*/(\*|[a-z0-9][a-z0-9!#$&^_.+-]*)$`)

func compression(spec *routepolicy.Compression) (out *routing.Compression, err error) {
	if spec.Disabled {
		return &routing.Compression{}, nil
	}
	supported := []string{"zstd", "gzip"}
	out = &routing.Compression{Encodings: spec.Encodings, MinSize: defaultCompressMin}
	if len(out.Encodings) == 0 {
		out.Encodings = supported
	}
	for _, encoding := range out.Encodings {
		if !slices.Contains(supported, encoding) {
			return nil, fmt.Errorf("encoding %.32q is not zstd or gzip", encoding)
		}
	}
	for _, name := range spec.Types {
		if !mediaRange.MatchString(strings.ToLower(name)) {
			return nil, fmt.Errorf("type %.64q is not a media type such as text/html or text/*", name)
		}
		out.Types = append(out.Types, strings.ToLower(name))
	}
	if spec.MinSize != nil {
		out.MinSize, err = parseSize(*spec.MinSize, 0)
	}
	return out, inField("minSize", err)
}

package envoy

import (
	"strings"

	"causeway/lb/routing"
)

// defaultCompressedTypes are Envoy's.
var defaultCompressedTypes = []string{
	"application/javascript", "application/json", "application/xhtml+xml", "image/svg+xml",
	"text/css", "text/html", "text/plain", "text/xml",
}

// compressor reads the compressor filter.
func compressor(n *node) []routing.Filter {
	const defaultMinSize = 30
	n.harmless("choose_first")
	c := &routing.Compression{Encodings: []string{"gzip"}, Types: defaultCompressedTypes}
	library := n.need("compressor_library")
	library.harmless("name")
	switch kind, config := library.need("typed_config").typed(); kind {
	case "envoy.extensions.compression.gzip.compressor.v3.Gzip":
		config.skip() // Its fields trade CPU for size.
	case "envoy.extensions.compression.zstd.compressor.v3.Zstd":
		c.Encodings = []string{"zstd"}
		config.harmless("compression_level", "enable_checksum", "strategy", "chunk_size")
	case "envoy.extensions.compression.brotli.compressor.v3.Brotli":
		c.Encodings = []string{"zstd", "gzip"}
		config.approximate("zstd and gzip are used in place of Brotli")
		config.skip()
	default:
		library.reject("type %.128q is not gzip, zstd or Brotli", kind)
	}
	if request := n.get("request_direction_config"); request != nil {
		request.skip()
		if featureFlag(request.get("common_config").get("enabled")) {
			request.approximate("requests are not compressed")
		}
	}
	// The filter's own fields are the deprecated form of these.
	response := n
	common := n
	minSize := "content_length"
	enabled := "runtime_enabled"
	if direction := n.get("response_direction_config"); direction != nil {
		response, common, minSize, enabled = direction, direction.get("common_config"), "min_content_length", "enabled"
	}
	response.off("disable_on_etag_header")
	c.MinSize = int64(common.get(minSize).count(defaultMinSize, 0))
	for i, item := range common.get("content_type").list(100) {
		if i == 0 {
			c.Types = nil
		}
		c.Types = append(c.Types, strings.ToLower(item.text()))
	}
	filters := []routing.Filter{{Compression: c}}
	if response.get("remove_accept_encoding_header").flag(false) {
		edit := &routing.HeaderEdit{Remove: []string{"accept-encoding"}}
		filters = append(filters, routing.Filter{RequestHeaders: edit})
	}
	if !featureFlag(common.get(enabled)) {
		return nil
	}
	return filters
}

// featureFlag reads a config.core.v3.RuntimeFeatureFlag that is on by default.
func featureFlag(n *node) bool {
	n.harmless("runtime_key")
	return n.get("default_value").flag(true)
}

func compressorPerRoute(n *node, outer []routing.Filter) ([]routing.Filter, bool) {
	overrides, disabled := disabledOr(n, "overrides")
	overrides.get("response_direction_config").isObject()
	return outer, disabled
}

// buffer reads the buffer filter.
func buffer(n *node) routing.Filter {
	n.approximate("the size limit applies, but the body is streamed to the backend")
	return routing.Filter{Transfer: &routing.Transfer{MaxBody: int64(n.need("max_request_bytes").count(0, 1))}}
}

func bufferPerRoute(n *node, _ []routing.Filter) ([]routing.Filter, bool) {
	config, disabled := disabledOr(n, "buffer")
	return []routing.Filter{buffer(config)}, disabled
}

#!/usr/bin/env bash
# Renders the diagrams in docs/pictures, all in one style.
source internal/dev/scripts/lib.sh

need "Graphviz is missing: apt-get install --no-install-recommends graphviz fonts-liberation" dot

cd docs/pictures
for source in *.dot; do
    dot -Tsvg -o "${source%.dot}.svg" "$source" \
        -Gfontname=Arial,sans-serif -Gfontsize=12 -Gpad=0.15 -Granksep=0.35 -Glabeljust=l \
        -Gstyle=rounded,filled -Gfillcolor='#eef2ff' -Gcolor='#bac8ff' \
        -Nfontname=Arial,sans-serif -Nfontsize=12 -Nshape=box -Nmargin=0.15,0.08 -Nheight=0.4 \
        -Nstyle=rounded,filled -Nfillcolor=white -Ncolor='#495057' \
        -Efontname=Arial,sans-serif -Efontsize=11 -Earrowsize=0.7
done

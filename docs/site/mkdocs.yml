# Run with "go tool task docs". hooks.py supplies the pages, the navigation and the redirects.
site_name: Causeway
docs_dir: assets
site_dir: ../../site
strict: true
use_directory_urls: false
hooks: [hooks.py]
extra_css: [extra.css]

theme:
  name: material
  custom_dir: theme
  font: false # The site loads nothing from other hosts.
  logo: observe/ui/static/logo.svg
  favicon: observe/ui/static/logo.svg
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

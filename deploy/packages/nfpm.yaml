# The content of the packages. `build` runs nfpm in a folder that has these files.
name: rondache
version: ${VERSION}
arch: ${ARCH}
section: database
maintainer: The Rondache maintainers
license: Apache-2.0
description: |
  Distributed cache that protects a database
  Rondache speaks the Redis protocol. Its nodes share the keys and keep replicas.
contents:
  - { src: rondache, dst: /usr/bin/rondache }
  - { src: rondache.service, dst: /usr/lib/systemd/system/rondache.service }
  - { src: rondache-invalidator, dst: /usr/bin/rondache-invalidator }
  - { src: rondache-invalidator.service, dst: /usr/lib/systemd/system/rondache-invalidator.service }
  - { src: invalidator.toml, dst: /usr/share/doc/rondache/invalidator.toml }
  - { dst: /etc/rondache, type: dir }
  - { src: rondache.toml, dst: /etc/rondache/rondache.toml, type: config|noreplace }
  - { src: rondache.1.gz, dst: /usr/share/man/man1/rondache.1.gz }
  - { src: rondache.bash, dst: /usr/share/bash-completion/completions/rondache }
  - { src: rondache.fish, dst: /usr/share/fish/vendor_completions.d/rondache.fish }
  - { src: rondache.zsh, dst: /usr/share/zsh/vendor-completions/_rondache, packager: deb }
  - { src: rondache.zsh, dst: /usr/share/zsh/site-functions/_rondache, packager: rpm }
  - { src: LICENSE, dst: /usr/share/doc/rondache/copyright }
scripts:
  postinstall: after-install
  preremove: before-removal
  postremove: after-removal
overrides:
  deb:
    depends: [procps]

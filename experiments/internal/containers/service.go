package containers

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/deb"
)

// Service is the recipe of an image with one of Debian's servers. It starts and stops as the server's official image
// does.
type Service struct {
	name     string // of its directory
	packages []string
	config   v1.Config
	setup    string // runs in the layers, whose last is own
}

const usualPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// serviceSetup precedes that of each service.
const serviceSetup = `umask 022
mkdir -p own/etc own/usr/local/bin
cp base/usr/share/base-passwd/passwd.master own/etc/passwd
cp base/usr/share/base-passwd/group.master own/etc/group
cp base/usr/share/libc-bin/nsswitch.conf own/etc
account() { echo "$1:x:$2:$2::$3:$4" >>own/etc/passwd; echo "$1:x:$2:" >>own/etc/group; }
script() { cat >"own$1"; chmod 755 "own$1"; }
`

// PostgreSQL starts as root, makes its data directory, and steps down to the user postgres. It trusts all clients.
func PostgreSQL() Service {
	return Service{"postgresql", []string{"postgresql", "gosu"}, v1.Config{
		Entrypoint: []string{"docker-entrypoint.sh"}, Cmd: []string{"postgres"}, StopSignal: "SIGINT",
		Env:     []string{usualPath, "LANG=C.UTF-8", "PGDATA=/var/lib/postgresql/data"},
		Volumes: map[string]struct{}{"/var/lib/postgresql/data": {}}, ExposedPorts: map[string]struct{}{"5432/tcp": {}},
	}, `account postgres 999 /var/lib/postgresql /bin/bash
for program in server/usr/lib/postgresql/*/bin/*; do ln -s "${program#server}" own/usr/local/bin; done
install -d -m 1777 -o 999 -g 999 own/var/lib/postgresql own/var/lib/postgresql/data
install -d -m 3777 -o 999 -g 999 own/run/postgresql
script /usr/local/bin/docker-entrypoint.sh <<'END'
#!/usr/bin/env bash
set -Eeo pipefail
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
	mkdir -p "$PGDATA" /var/run/postgresql
	chmod 700 "$PGDATA"
	find "$PGDATA" /var/run/postgresql ! -user postgres -exec chown postgres {} +
	exec gosu postgres "$BASH_SOURCE" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
	initdb --auth=trust --username=postgres --pwfile=<(echo unused)
	echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
	echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
fi
exec "$@"
END
`}
}

// Nginx serves port 80, and logs to its standard output and error. It starts as root, unless user is nginx. The path
// /session tells the number of the connection, and of the request in that.
func Nginx(user string) Service {
	return Service{strings.TrimSuffix("nginx-"+user, "-"), []string{"nginx"}, v1.Config{
		Entrypoint: []string{"/docker-entrypoint.sh"}, Cmd: []string{"nginx", "-g", "daemon off;"}, StopSignal: "SIGQUIT",
		Env: []string{usualPath}, User: user, ExposedPorts: map[string]struct{}{"80/tcp": {}},
	}, `account nginx 101 /nonexistent /bin/false
mkdir -p own/docker-entrypoint.d own/etc/nginx own/var/log/nginx own/srv
install -d -o 101 -g 101 own/var/lib/nginx
ln -s /dev/stdout own/var/log/nginx/access.log
ln -s /dev/stderr own/var/log/nginx/error.log
echo "a page of the image" >own/srv/index.html
script /docker-entrypoint.sh <<'END'
#!/bin/sh
set -e
for part in /docker-entrypoint.d/*.sh; do "$part"; done
exec "$@"
END
script /docker-entrypoint.d/10-greet.sh <<'END'
#!/bin/sh
echo "nginx starts as $(id -un)"
END
cat >own/etc/nginx/nginx.conf <<'END'
user nginx;
error_log /var/log/nginx/error.log notice;
pid /var/lib/nginx/nginx.pid;
events {}
http {
	access_log /var/log/nginx/access.log;
	keepalive_timeout 1h;
	server {
		listen 80;
		root /srv;
		location /session { return 200 "session $connection $connection_requests\n"; }
	}
}
END
`}
}

// Redis runs as the user redis in /data. With --sentinel, its server is a Sentinel.
func Redis() Service {
	return Service{"redis", []string{"redis-server"}, v1.Config{
		Cmd: []string{"redis-server"}, User: "redis", WorkingDir: "/data", Env: []string{usualPath},
		Volumes: map[string]struct{}{"/data": {}}, ExposedPorts: map[string]struct{}{"6379/tcp": {}},
	}, `account redis 999 /data /bin/false
install -d -o 999 -g 999 own/data
`}
}

// Image is like that of MPI. It needs root.
func (s Service) Image(ctx context.Context, guestDir string) (string, error) {
	dir, unlock, err := lockImages(guestDir)
	if err != nil {
		return "", err
	}
	defer unlock()
	recipe := fmt.Sprintf("%x\n", sha256.Sum256(fmt.Append(nil, s, basePackages, serviceSetup)))
	path := filepath.Join(dir, s.name)
	stamp := filepath.Join(path, "recipe")
	if built, err := os.ReadFile(stamp); err == nil && string(built) == recipe {
		return path, nil
	}
	if err := s.build(ctx, path, filepath.Join(dir, "cache")); err != nil {
		return "", fmt.Errorf("build the image %s: %w", s.name, err)
	}
	return path, os.WriteFile(stamp, []byte(recipe), 0o644)
}

func (s Service) build(ctx context.Context, path, cache string) (err error) {
	work := filepath.Join(cache, "work")
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	base, baseErr := deb.Source{}.WithDependencies(ctx, basePackages...)
	added, addedErr := deb.Source{}.WithDependencies(ctx, s.packages...)
	if err := errors.Join(baseErr, addedErr, os.RemoveAll(work), os.MkdirAll(work, 0o755)); err != nil {
		return err
	}
	added = slices.DeleteFunc(added, func(name string) bool { // only the compiler of queries needs LLVM, which is huge
		return slices.Contains(base, name) || strings.HasPrefix(name, "libllvm") || strings.HasPrefix(name, "libz3")
	})
	for tree, packages := range map[string][]string{"base": base, "server": added} {
		root, unpackErr := unpack(ctx, filepath.Join(cache, tree), packages)
		if unpackErr != nil {
			return unpackErr
		}
		defer func() { err = errors.Join(err, os.RemoveAll(root)) }()
		if err := os.Symlink(root, filepath.Join(work, tree)); err != nil {
			return err
		}
	}
	if _, err := deb.Output(ctx, work, "sh", "-ec", serviceSetup+s.setup); err != nil {
		return err
	}
	return Write(ctx, path, s.config, work+"/base", work+"/server", work+"/own")
}

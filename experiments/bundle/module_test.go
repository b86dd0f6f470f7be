package main_test

import (
	"os"
	"strings"
	"testing"

	"fermata/experiments/deb"
)

// moduleSystem is one that reads the module file. The packages of the two conflict, so tests only unpack them.
type moduleSystem struct {
	packages []string
	init     string // for bash
}

var moduleSystems = []moduleSystem{
	{strings.Fields("environment-modules tcl8.6 libtcl8.6"), "/usr/share/modules/init/bash"},
	{
		strings.Fields("lmod tcl tcl8.6 libtcl8.6 lua5.3 lua-filesystem lua-json lua-lpeg lua-posix lua-term"),
		"/usr/share/lmod/lmod/init/bash",
	},
}

// load prints the program that the module provides, and PATH after it was unloaded.
const load = `for top in usr etc; do mount -t overlay -o "lowerdir=$1/$top:/$top" overlay "/$top" || exit; done
. "$2"
module use "$3"
module load fermata
command -v fermata
module unload fermata
echo "$PATH"`

func (m moduleSystem) check(t *testing.T, top string) {
	archives, err := deb.Source{}.Resolve(t.Context(), m.packages...)
	must(t, err)
	root, err := deb.Source{}.Unpack(t.Context(), t.TempDir(), archives)
	must(t, err)
	must(t, os.Symlink("lua5.3", root+"/usr/bin/lua")) // as its installation would

	site, copied, own := t.TempDir(), t.TempDir(), t.TempDir()+"/link"
	must(t, os.Symlink(top+"/modulefiles", own)) // Lmod cannot open a file whose path has a space
	output(t, "cp", "-Rs", top+"/modulefiles/fermata", site)
	output(t, "cp", "-R", top+"/modulefiles/fermata", copied)
	const path = "/usr/bin:/bin"
	for modules, want := range map[string]string{
		own:    top + "/bin/fermata\n" + path,
		site:   top + "/bin/fermata\n" + path,
		copied: "is in no bundle of Fermata",
	} {
		said := output(t, "env", "-i", "PATH="+path, "HOME="+t.TempDir(), "unshare", "--mount",
			"bash", "-c", "exec 2>&1\n"+load, "bash", root, m.init, modules)
		if !strings.Contains(strings.Join(strings.Fields(said), " "), strings.Join(strings.Fields(want), " ")) {
			t.Errorf("with the modules in %s:\n%s\nwant %q", modules, said, want)
		}
	}
}

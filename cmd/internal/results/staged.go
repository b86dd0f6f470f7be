package results

import (
	"context"
	"path"
	"strconv"
	"strings"
	"time"

	"fermata/cmd/internal/shell"
	"fermata/protocol/fault"
)

// noteScript writes the file $2 for the working directory $1, and prints the links that lead nowhere. A later release
// may read the file, so it is a format. A NUL ends each of its parts but the last:
//
//	the output of clockScript
//	the time at which the file was made, as stat prints it
//	$3, which is true if the guest shares the directory of the first
//	the output of findScript
//	its complaints
const noteScript = `for program in find stat xargs readlink sha256sum dd head date; do
	command -v $program >/dev/null || { echo "the guest has no $program" >&2; exit 1; }
done
export LC_ALL=C
file=$HOME/$2 shared=$3
mkdir -p "${file%/*}" && cd -- "$1" || exit
set -- .
{
	` + clockScript + ` && printf '%s\0' "$(stat -c '%Z|%z' "$file.new")" "$shared" || exit
	complaints=$(` + findScript + ` 2>&1 >&3)
	[ $? -le 1 ] && printf '\0%s' "$complaints"
} >"$file.new" 3>&1 || exit
mv "$file.new" "$file" && { sync "$file" "${file%/*}" || :; } || exit
find . -type l -exec sh -c 'for link; do [ -e "$link" ] || printf "%s\0" "$link"; done' sh {} + 2>/dev/null || :`

// NoteGuest lists the working directory of a guest after staging. It returns the links in it that lead nowhere.
func NoteGuest(ctx context.Context, in shell.Runner, g Guest, shared bool) (dangling []string, _ error) {
	args := []string{g.WorkDir, g.Listing, strconv.FormatBool(shared)}
	answer, err := shell.Script{What: "list the inputs", Body: noteScript, Args: args}.Ask(ctx, in)
	for _, name := range split(answer) {
		if name = path.Clean(name); name != Marker && path.Base(path.Dir(name)) != path.Dir(g.Listing) {
			dangling = append(dangling, name)
		}
	}
	return dangling, err
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == 0 })
}

// staged is the content of the file of NoteGuest.
type staged struct {
	clock      clock
	at         time.Time
	shared     bool
	versions   map[string]version // by name
	complaints []string
}

func parseStaged(file string) (s staged, err error) {
	parts := strings.SplitN(file, "\x00", 5)
	if len(parts) != 5 {
		return s, fault.New(fault.NotFound, "its list of the inputs is gone, so results may be gone, too")
	}
	if s.clock, err = parseClock(parts[0]); err != nil {
		return s, err
	}
	seconds, forPeople, _ := strings.Cut(parts[1], "|")
	if s.at, err = parseTime(seconds, forPeople); err != nil {
		return s, notARecord(parts[1])
	}
	s.shared, s.versions, s.complaints = parts[2] == "true", map[string]version{}, strings.Split(parts[4], "\n")
	err = readRecords(strings.NewReader(parts[3]), func(r record) error {
		s.versions[path.Clean(r.path)] = r.version
		return nil
	})
	return s, err
}

// writtenSince returns the earliest time that a file can have which was changed after staging. It serves only outside
// the working directory, where nothing was listed. If the clock has been set back, so is the result. After a reboot,
// nobody knows, and every file may be new.
func (s staged) writtenSince(now clock) time.Time {
	const noise = 2 // seconds; date prints whole ones, and takes time to start
	if s.clock.boot != now.boot {
		return time.Time{}
	}
	if back := (now.uptime - s.clock.uptime) - float64(now.now-s.clock.now); back > noise {
		return time.Unix(s.at.Unix()-int64(back)-2*noise, 0)
	}
	return s.at
}

package web

import (
	"bytes"
	"crypto/rand"
	"embed"
	"fmt"
	"html/template"
	"net/http"
	"strings"
	"sync"
	"time"

	"fermata/internal/caller"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

//go:embed assets templates
var files embed.FS

var assetTypes = map[string]string{
	"page.css": "text/css; charset=utf-8", "page.js": "text/javascript; charset=utf-8", "icon.svg": "image/svg+xml",
}

func asset(name string) (*api.BrowseReply, error) {
	if assetTypes[name] == "" {
		return nil, fault.New(fault.NotFound, "there is no page %.100q", name)
	}
	body, err := files.ReadFile("assets/" + name)
	return &api.BrowseReply{Status: http.StatusOK, ContentType: assetTypes[name], Body: body}, err
}

// templates parses on first use, because every command is the same binary.
var templates = sync.OnceValues(func() (*template.Template, error) {
	return template.New("").Funcs(template.FuncMap{
		"bytes": text.Bytes[uint64], "shown": text.Shown, "lines": strings.Lines, "trim": strings.TrimSpace,
		"micros": micros, "date": date, "requestID": rand.Text, "who": caller.Shown,
	}).ParseFS(files, "templates/*.html")
})

// frame is what the template of a page gets.
type frame[T any] struct {
	Name, Title, Caller string
	May                 struct{ Checkpoint, Rollback, Branch, Console bool }
	Data                T
}

func render[T any](s Site, name, title string, data T) (*api.BrowseReply, error) {
	f := frame[T]{Name: name, Title: title, Caller: s.Caller, Data: data}
	f.May.Checkpoint, f.May.Rollback = s.May(takeCheckpoint) == nil, s.May(restart) == nil
	f.May.Branch, f.May.Console = s.May(branch) == nil, s.May(readConsole) == nil
	var body bytes.Buffer
	all, err := templates()
	if err == nil {
		err = all.ExecuteTemplate(&body, name+".html", f)
	}
	if err != nil {
		return nil, fmt.Errorf("render the page: %w", err)
	}
	return &api.BrowseReply{Status: http.StatusOK, ContentType: "text/html; charset=utf-8", Body: body.Bytes()}, nil
}

// mood says how a state is marked, by shape and colour. It is a class of the style sheet.
type mood string

const (
	good mood = "good"
	idle mood = "idle"
	warn mood = "warn"
	bad  mood = "bad"
)

// rank sorts what needs attention to the top.
var rank = map[mood]int{bad: 0, warn: 1, good: 2, idle: 3}

func (m mood) troubled() bool { return m == bad || m == warn }

// note joins the reasons that are not empty to a text for one cell.
func note(reasons ...string) string {
	const most = 400 // bytes; a reason may name a thousand guests
	var given []string
	for _, r := range reasons {
		if r != "" {
			given = append(given, r)
		}
	}
	return text.Shown(text.Clip(strings.Join(given, "; "), most))
}

func date(unixNS int64) string {
	if unixNS == 0 {
		return ""
	}
	return time.Unix(0, unixNS).UTC().Format("2006-01-02 15:04:05Z")
}

// micros formats a measured time.
func micros(us uint64) string {
	switch d := time.Duration(us) * time.Microsecond; {
	case d < 10*time.Millisecond:
		return fmt.Sprintf("%.2f ms", float64(us)/1e3)
	case d < time.Second:
		return fmt.Sprintf("%.0f ms", float64(us)/1e3)
	case d < 2*time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	default:
		return roughly(d)
	}
}

// roughly rounds down to the largest unit that occurs at least twice.
func roughly(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(d, 0)/time.Second)
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 2*day:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/day)
}

// ago returns the age of an instant, or nothing for the zero time.
func (s Site) ago(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return roughly(s.Now.Sub(t)) + " ago"
}

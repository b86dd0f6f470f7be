// Package web renders the coordinator's web page: clusters, nodes, history, checkpoints, storage and consoles. It
// answers api.BrowseRequest, and leaves HTTP and logins to package front.
//
// Each page names the calls of the service Operator that would tell or do the same, and is refused to a caller who
// may not make them. Pages are complete without script, which only fetches them again. All links are relative and
// have no slash, so that a front can serve the pages below any path.
package web

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/web/front"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Site holds the parts of the leader that one request needs. All but Plans are required.
type Site struct {
	Operator api.OperatorServer
	Store    store.Store
	Nodes    *inventory.Registry
	History  *history.History
	Archive  *archive.Archive
	Plans    *status.Plans

	Caller string                    // such as "viewer ada"
	May    func(method string) error // says why the caller may not make a call of Operator
	Now    time.Time
}

// route is a page, or what a form does.
type route struct {
	answer func(Site, context.Context, url.Values) (*api.BrowseReply, error)
	needs  []string // calls of Operator
}

const (
	listClusters    = api.Operator_ListClusters_FullMethodName
	listNodes       = api.Operator_ListNodes_FullMethodName
	listCheckpoints = api.Operator_ListCheckpoints_FullMethodName
	listOperations  = api.Operator_ListOperations_FullMethodName
	readHistory     = api.Operator_ReadHistory_FullMethodName
	getCheckpoint   = api.Operator_GetCheckpoint_FullMethodName
	readConsole     = api.Operator_Console_FullMethodName
	takeCheckpoint  = api.Operator_TakeCheckpoint_FullMethodName
	restart         = api.Operator_Restart_FullMethodName
	branch          = api.Operator_Branch_FullMethodName
)

var pages = map[string]route{
	"":           {Site.overview, []string{listClusters, listNodes, listOperations, readHistory}},
	"cluster":    {Site.cluster, []string{listClusters, listCheckpoints, listOperations}},
	"checkpoint": {Site.checkpoint, []string{getCheckpoint}},
	"nodes":      {Site.nodes, []string{listNodes}},
	"history":    {Site.history, []string{readHistory, listOperations}},
	"storage":    {Site.storage, []string{listCheckpoints}},
	"console":    {Site.console, []string{readConsole}},
	"rollback":   {Site.askRollback, []string{restart}},
	"branch":     {Site.askBranch, []string{branch}},
}

var actions = map[string]route{
	"checkpoint": {Site.takeCheckpoint, []string{takeCheckpoint}},
	"rollback":   {Site.rollback, []string{restart}},
	"branch":     {Site.branch, []string{branch}},
}

// Browse answers a request. If that fails, the reply is a page that says why.
func (s Site) Browse(ctx context.Context, req *api.BrowseRequest) (*api.BrowseReply, error) {
	reply, err := s.answer(ctx, req)
	if err == nil {
		return reply, nil
	}
	status := front.Status(err)
	title := "The page cannot be shown"
	if req.GetPost() {
		title = "The request has failed"
	}
	if reply, err = render(s, "problem", title, err.Error()); err == nil {
		reply.Status = uint32(status)
	}
	return reply, err
}

func (s Site) answer(ctx context.Context, req *api.BrowseRequest) (*api.BrowseReply, error) {
	routes := pages
	if req.GetPost() {
		routes = actions
	}
	r, known := routes[req.GetPage()]
	if !known {
		return asset(req.GetPage())
	}
	for _, method := range r.needs {
		if err := s.May(method); err != nil {
			return nil, err
		}
	}
	if len(req.GetForm()) > front.MaxFormBytes {
		return nil, fault.New(fault.Invalid, "the form has more than %d bytes", front.MaxFormBytes)
	}
	form, err := url.ParseQuery(string(req.GetForm()))
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "read the form")
	}
	return r.answer(s, ctx, form)
}

func redirect(page, key, value string) *api.BrowseReply {
	return &api.BrowseReply{Status: http.StatusSeeOther, Location: page + "?" + url.Values{key: {value}}.Encode()}
}

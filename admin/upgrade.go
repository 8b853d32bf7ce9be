package admin

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// UpgradeStatus is the response of GET /api/v1/upgrade.
type UpgradeStatus struct {
	// FinalizedLevel is the format level of the bucket. SupportedLevel is the newest level of the
	// instance that served the request.
	FinalizedLevel int `json:"finalized_level"`
	SupportedLevel int `json:"supported_level"`
	// Versions lists the instance IDs by release version. The ID of a single node is "local".
	Versions map[string][]string `json:"versions"`
	// Blockers lists the ring members that prevent finalizing, because they lack SupportedLevel.
	Blockers []string `json:"blockers,omitempty"`
}

// upgradeStatus returns the status as of the last check of the bucket.
func (a *API) upgradeStatus() UpgradeStatus {
	s := UpgradeStatus{FinalizedLevel: a.proc.Bucket.FormatLevel(), SupportedLevel: a.proc.FormatLevel}
	s.Versions = map[string][]string{}
	snapshot := a.proc.Members.Ring()
	if snapshot == nil {
		s.Versions[a.proc.Version] = []string{"local"}
		return s
	}

	for _, m := range snapshot.Recipients() {
		s.Versions[m.Version] = append(s.Versions[m.Version], m.ID)
	}
	if s.FinalizedLevel < s.SupportedLevel {
		for _, m := range snapshot.Lacking(version.FormatFeature(s.SupportedLevel)) {
			s.Blockers = append(s.Blockers, m.ID)
		}
	}
	return s
}

// ServeUpgrade serves GET /api/v1/upgrade.
func (a *API) ServeUpgrade(w http.ResponseWriter, r *http.Request) {
	a.writeUpgradeStatus(w, a.proc.Bucket.Verify(r.Context()))
}

// writeUpgradeStatus responds with err, or with the upgrade status if err is nil.
func (a *API) writeUpgradeStatus(w http.ResponseWriter, err error) {
	if err != nil {
		errkind.WriteError(w, errkind.Transient(err))
		return
	}
	errkind.WriteJSON(w, http.StatusOK, a.upgradeStatus())
}

// ServeFinalize serves POST /api/v1/upgrade/finalize. The parameter "level" confirms the request. It
// also keeps a request that reaches an instance of another release from finalizing another level.
func (a *API) ServeFinalize(w http.ResponseWriter, r *http.Request) {
	var err error
	switch s, node := a.upgradeStatus(), a.proc.Gossip; {
	case r.FormValue("level") != strconv.Itoa(s.SupportedLevel):
		err = errkind.New(errkind.Invalid, "parameter level must be %d, the format level of this instance, to "+
			"confirm that the upgrade can never be rolled back", s.SupportedLevel)
	case node != nil && (node.Isolated() || len(node.Ring().Ingesters()) == 0):
		err = errkind.New(errkind.Unavailable, "cannot finalize: this instance has no contact with the ingesters, so "+
			"it cannot verify which release they run")
	case len(s.Blockers) > 0:
		err = errkind.New(errkind.Unprocessable, "cannot finalize: these ring members do not support format level "+
			"%d: %s; upgrade them or remove them from the ring", s.SupportedLevel, strings.Join(s.Blockers, ", "))
	default:
		if err = a.checkIngesterLevels(r.Context()); err == nil {
			err = a.proc.Bucket.Finalize(r.Context(), s.SupportedLevel)
		}
	}
	a.writeUpgradeStatus(w, err)
}

// levelMethod returns the newest format level that an ingester supports.
const levelMethod memberrpc.Method[levelResponse] = "format-level"

type levelResponse struct {
	Level int `json:"level"`
	// Epoch is the epoch of the ingester's membership record.
	Epoch uint64 `json:"epoch"`
}

func (a *API) reportLevel(context.Context, url.Values) (levelResponse, error) {
	return levelResponse{Level: a.proc.FormatLevel, Epoch: a.proc.Members.Ring().Epoch()}, nil
}

// checkIngesterLevels returns an error unless each ingester in the membership record confirms that it
// supports the level of this build. Gossip is not enough, because it can miss a join or a rollback.
func (a *API) checkIngesterLevels(ctx context.Context) error {
	r := a.proc.Members.Ring()
	if r == nil {
		return nil
	}
	if waits := r.Waits(); len(waits) > 0 {
		return errkind.New(errkind.Unavailable, "cannot finalize while the ring changes: %s", waits[0])
	}
	responses, _ := memberrpc.CallAll(ctx, a.proc.Members, levelMethod, nil, ring.RoleIngester)
	confirmed := map[string]bool{}
	for _, response := range responses {
		confirmed[response.Member] = response.Value.Level >= a.proc.FormatLevel && response.Value.Epoch <= r.Epoch()
	}
	for _, d := range r.Record().Disks {
		if !confirmed[d.Instance] {
			return errkind.New(errkind.Unavailable, "cannot finalize: ingester %s has not confirmed that it "+
				"supports format level %d; start or upgrade it, and retry", d.Instance, a.proc.FormatLevel)
		}
	}
	return nil
}

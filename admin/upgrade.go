package admin

import (
	"net/http"
	"strconv"

	"github.com/duramendb/duramen/internal/errkind"
)

// UpgradeStatus is the response of GET /api/v1/upgrade.
type UpgradeStatus struct {
	// FinalizedLevel is the format level of the bucket. SupportedLevel is the level of the instance that
	// served the request.
	FinalizedLevel int `json:"finalized_level"`
	SupportedLevel int `json:"supported_level"`
	// Versions lists the instance IDs by release version. The ID of a single node is "local".
	Versions map[string][]string `json:"versions"`
}

// upgradeStatus returns the status as of the last check of the bucket.
func (a *API) upgradeStatus() UpgradeStatus {
	s := UpgradeStatus{FinalizedLevel: a.proc.Bucket.FormatLevel(), SupportedLevel: a.proc.Bucket.SupportedLevel()}
	s.Versions = map[string][]string{}
	snapshot := a.proc.Members.Ring()
	if snapshot == nil {
		s.Versions[a.proc.Version] = []string{"local"}
		return s
	}

	for _, m := range snapshot.Recipients() {
		s.Versions[m.Version] = append(s.Versions[m.Version], m.ID)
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

// ServeFinalize serves POST /api/v1/upgrade/finalize. It succeeds if the bucket has the level in the parameter
// "level". The ingesters raise the level themselves.
func (a *API) ServeFinalize(w http.ResponseWriter, r *http.Request) {
	err := a.proc.Bucket.Verify(r.Context())
	switch s := a.upgradeStatus(); {
	case r.FormValue("level") != strconv.Itoa(s.SupportedLevel):
		err = errkind.New(errkind.Invalid, "parameter level must be %d, the format level of this instance",
			s.SupportedLevel)
	case err == nil && s.FinalizedLevel < s.SupportedLevel:
		err = errkind.New(errkind.Unavailable, "the bucket still has format level %d; check that all ingesters "+
			"have started, and retry", s.FinalizedLevel)
	}
	a.writeUpgradeStatus(w, err)
}

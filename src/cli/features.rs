//! The optional features of this build. Only this crate chooses them.

use tidings_node::server::features::Features;
#[cfg(feature = "unit3d")]
pub(crate) use tidings_unit3d::Config as Unit3d;

/// The features that a node of this build can start.
pub const FEATURES: Features = Features {
    private: cfg_select! { feature = "private" => Some(tidings_private::open), _ => None },
    webtorrent: cfg_select! { feature = "webtorrent" => Some(tidings_webtorrent::start), _ => None },
    events: cfg_select! { feature = "events" => Some(tidings_events::start), _ => None },
};

/// Stands in for the UNIT3D adapter, and refuses its settings.
#[cfg(not(feature = "unit3d"))]
pub(crate) enum Unit3d {}

#[cfg(not(feature = "unit3d"))]
impl Unit3d {
    pub(crate) fn load(settings: &tidings_config::Unit3d) -> anyhow::Result<Option<Self>> {
        anyhow::ensure!(
            settings.database_url_file.is_none(),
            "this build has no UNIT3D adapter: build with `--features unit3d`, or use the image or the package"
        );
        Ok(None)
    }

    pub(crate) fn start(self, _: &tidings_node::server::Node, _: &tidings_tracker::workers::Workers) {
        match self {}
    }
}

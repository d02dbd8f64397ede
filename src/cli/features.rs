//! The UNIT3D adapter, or a stand-in for builds without the `unit3d` feature.

#[cfg(not(feature = "unit3d"))]
pub(crate) use disabled::Config;
#[cfg(feature = "unit3d")]
pub(crate) use tidings_unit3d::Config;

#[cfg(not(feature = "unit3d"))]
mod disabled {
    use std::sync::Arc;

    use tidings_config::Unit3d;
    use tidings_tracker::outcomes::Outcomes;
    use tidings_tracker::private::Private;
    use tidings_tracker::router::Router;
    use tidings_tracker::workers::Workers;

    pub(crate) enum Config {}

    impl Config {
        pub(crate) fn load(settings: &Unit3d) -> anyhow::Result<Option<Self>> {
            anyhow::ensure!(
                settings.database_url_file.is_none(),
                "this build has no UNIT3D adapter: build with `--features unit3d`, or use the image or the package"
            );
            Ok(None)
        }

        pub(crate) fn start(self, _: &Arc<Private>, _: &Router, _: &Arc<Outcomes>, _: &Workers) {
            match self {}
        }
    }
}

-- The columns of a UNIT3D database that a tracker uses. Written from a description of its interface.
CREATE TABLE `groups` (
    id INT PRIMARY KEY, slug VARCHAR(255) NOT NULL, download_slots INT NULL, is_immune BOOL NOT NULL DEFAULT 0,
    is_freeleech BOOL NOT NULL DEFAULT 0, is_double_upload BOOL NOT NULL DEFAULT 0
);
CREATE TABLE users (
    id INT UNSIGNED PRIMARY KEY, username VARCHAR(255) NOT NULL, passkey VARCHAR(255) NOT NULL,
    group_id INT NOT NULL DEFAULT 1, can_download BOOL NOT NULL DEFAULT 1, is_donor BOOL NOT NULL DEFAULT 0,
    is_lifetime BOOL NOT NULL DEFAULT 0, uploaded BIGINT UNSIGNED NOT NULL DEFAULT 0,
    downloaded BIGINT UNSIGNED NOT NULL DEFAULT 0, created_at TIMESTAMP NULL, deleted_at TIMESTAMP NULL
);
CREATE TABLE torrents (
    id INT UNSIGNED PRIMARY KEY, info_hash BINARY(20) NOT NULL, status SMALLINT NOT NULL DEFAULT 1,
    seeders INT NOT NULL DEFAULT 0, leechers INT NOT NULL DEFAULT 0, times_completed INT NOT NULL DEFAULT 0,
    balance BIGINT NULL, free SMALLINT NOT NULL DEFAULT 0, doubleup BOOL NOT NULL DEFAULT 0,
    updated_at TIMESTAMP NULL, deleted_at TIMESTAMP NULL
);
CREATE TABLE peers (
    user_id INT UNSIGNED NOT NULL REFERENCES users (id), torrent_id INT UNSIGNED NOT NULL REFERENCES torrents (id),
    peer_id BINARY(20) NOT NULL, ip VARBINARY(16) NOT NULL, port SMALLINT UNSIGNED NOT NULL, agent VARCHAR(64) NOT NULL,
    uploaded BIGINT UNSIGNED NOT NULL, downloaded BIGINT UNSIGNED NOT NULL, `left` BIGINT UNSIGNED NOT NULL,
    seeder BOOL NOT NULL, active BOOL NOT NULL, visible BOOL NOT NULL, connectable BOOL NOT NULL,
    created_at TIMESTAMP NULL, updated_at TIMESTAMP NULL, PRIMARY KEY (user_id, torrent_id, peer_id), KEY (torrent_id)
);
CREATE TABLE history (
    user_id INT UNSIGNED NOT NULL REFERENCES users (id), torrent_id INT UNSIGNED NOT NULL REFERENCES torrents (id),
    uploaded BIGINT UNSIGNED NOT NULL, downloaded BIGINT UNSIGNED NOT NULL, actual_uploaded BIGINT UNSIGNED NOT NULL,
    actual_downloaded BIGINT UNSIGNED NOT NULL, client_uploaded BIGINT UNSIGNED NOT NULL,
    client_downloaded BIGINT UNSIGNED NOT NULL, seedtime BIGINT UNSIGNED NOT NULL, agent VARCHAR(64) NOT NULL,
    seeder BOOL NOT NULL, active BOOL NOT NULL, immune BOOL NOT NULL, created_at TIMESTAMP NULL,
    updated_at TIMESTAMP NULL, completed_at DATETIME NULL, PRIMARY KEY (user_id, torrent_id), KEY (torrent_id)
);
CREATE TABLE unregistered_info_hashes (
    user_id INT UNSIGNED NOT NULL REFERENCES users (id), info_hash BINARY(20) NOT NULL, created_at TIMESTAMP NULL,
    updated_at TIMESTAMP NULL, PRIMARY KEY (info_hash, user_id)
);
CREATE TABLE blacklist_clients (peer_id_prefix VARBINARY(20) NULL);
CREATE TABLE freeleech_tokens (user_id INT UNSIGNED NOT NULL, torrent_id INT UNSIGNED NOT NULL);
CREATE TABLE personal_freeleeches (user_id INT UNSIGNED NOT NULL);
CREATE TABLE featured_torrents (torrent_id INT UNSIGNED NOT NULL);
INSERT INTO `groups` (id, slug) VALUES (1, 'user');

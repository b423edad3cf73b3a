<?php
foreach (["DB_HOST", "DB_USER", "DB_PASSWORD", "DB_NAME"] as $name) {
    define($name, getenv("WORDPRESS_$name"));
}
define("WP_HTTP_BLOCK_EXTERNAL", true);
define("AUTOMATIC_UPDATER_DISABLED", true);
define("DISABLE_WP_CRON", true);
$table_prefix = "wp_";
require_once ABSPATH . "wp-settings.php";
